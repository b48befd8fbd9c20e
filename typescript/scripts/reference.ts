// Writes docs/reference/typescript.md from the SDK's exports. With `--check`, it fails instead if that page is out of date.

import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import ts from "typescript";

const ROOT = join(import.meta.dirname, "..");
const TARGET = join(ROOT, "../docs/reference/typescript.md");
const ENTRIES = {
  taskquorum: "",
  "taskquorum/agent": "agent",
  "taskquorum/ai": "ai",
  "taskquorum/chat": "chat",
  "taskquorum/testing": "testing",
};

const fileOf = (folder: string): string => join(ROOT, "src", folder, "index.ts");
const { config } = ts.readConfigFile(join(ROOT, "tsconfig.json"), ts.sys.readFile);
const program = ts.createProgram(Object.values(ENTRIES).map(fileOf), ts.parseJsonConfigFileContent(config, ts.sys, ROOT).options);
const checker = program.getTypeChecker();

const docOf = (symbol: ts.Symbol): string => ts.displayPartsToString(symbol.getDocumentationComment(checker));
const cell = (text: string): string => text.replace(/\s+/g, " ").replaceAll("|", "\\|");

/** Returns a declaration without its body. Destructured parameters are called `options`. */
function signatureOf(node: ts.Declaration): string {
  if (ts.isFunctionDeclaration(node) || ts.isMethodDeclaration(node) || ts.isConstructorDeclaration(node)) {
    const parameters = node.parameters.map(({ name, type, dotDotDotToken, questionToken, initializer }) => {
      const shown = `${dotDotDotToken ? "..." : ""}${ts.isIdentifier(name) ? name.text : "options"}`;
      return `${shown}${questionToken || initializer ? "?" : ""}${type ? `: ${type.getText()}` : ""}`;
    });
    return `${node.name?.getText() ?? "constructor"}(${parameters.join(", ")})${node.type ? `: ${node.type.getText()}` : ""}`;
  }
  const { name, type, questionToken } = node as ts.PropertySignature;
  return `${name.getText()}${questionToken ? "?" : ""}${type ? `: ${type.getText()}` : ""}`;
}

function section(symbol: ts.Symbol, isCreatedByUser: boolean): string[] {
  const [node] = symbol.declarations ?? [];
  const lines = [`### \`${symbol.name}\``, docOf(symbol)];
  if (node && ts.isFunctionDeclaration(node)) lines.splice(1, 0, `\`${signatureOf(node).replace(/\s+/g, " ")}\``);
  if (node && ts.isTypeAliasDeclaration(node) && node.type.getText().length < 200) {
    lines.push(`\`${node.type.getText().replace(/\s+/g, " ")}\``);
  }
  if (node && (ts.isClassDeclaration(node) || ts.isInterfaceDeclaration(node))) {
    const bases = node.heritageClauses?.flatMap(({ types }) => types.map((type) => `\`${type.getText()}\``)) ?? [];
    if (bases.length > 0) lines.push(`It extends ${bases.join(" and ")}.`);
    const rows = [...node.members].flatMap((member) => {
      if (ts.getCombinedModifierFlags(member) & ts.ModifierFlags.Protected) return [];
      const own = member.name && checker.getSymbolAtLocation(member.name);
      const isShown = ts.isConstructorDeclaration(member) ? isCreatedByUser : own && !/^(#|name$|~)/.test(own.name);
      return isShown ? `| \`${cell(signatureOf(member))}\` | ${cell(own ? docOf(own) : "")} |` : [];
    });
    if (rows.length > 0) lines.push(["| Member | Description |", "|---|---|", ...rows].join("\n"));
  }
  return lines.filter(Boolean);
}

const blocks = [
  "# TypeScript reference",
  "<!-- Generated from typescript/src by `make reference`. Do not edit it. -->",
  "This page lists the exports of the npm package. Start with the guides to the [client](../guides/typescript.md) and to\n" +
    "[agents](../guides/typescript-agents.md). The types in `wire` are the schemas of the [HTTP API](api.md).",
];
for (const [name, folder] of Object.entries(ENTRIES)) {
  const module = checker.getSymbolAtLocation(program.getSourceFile(fileOf(folder)) as ts.Node) as ts.Symbol;
  blocks.push(`## \`${name}\``);
  for (const exported of checker.getExportsOfModule(module).sort((one, other) => (one.name < other.name ? -1 : 1))) {
    const symbol = exported.flags & ts.SymbolFlags.Alias ? checker.getAliasedSymbol(exported) : exported;
    if (exported.name !== "wire")
      blocks.push(...section(symbol, ["Agent", "Client", "StoredBlob", "TaskFailed", "TestEnvironment"].includes(symbol.name)));
  }
}
const text = `${blocks.join("\n\n")}\n`;

if (!process.argv.includes("--check")) writeFileSync(TARGET, text);
else if (readFileSync(TARGET, "utf8") !== text)
  throw new Error("docs/reference/typescript.md is out of date. Run `make reference`.");
