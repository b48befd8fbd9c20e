// Writes docs/reference/typescript.md from the SDK's exports. With `--check`, it fails instead if that page is out of date.

import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import * as ts from "typescript/ast";
import { API, type Symbol as CompilerSymbol, SymbolFlags } from "typescript/sync";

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
using api = new API();
const program = api.createProgram(Object.values(ENTRIES).map(fileOf), api.parseConfigFile(join(ROOT, "tsconfig.json")).options);
const { checker } = program.getProject();

const docOf = (symbol: CompilerSymbol): string => symbol.getDocumentationComment(checker);
const cell = (text: string): string => text.replace(/\s+/g, " ").replaceAll("|", "\\|");

/** Returns a declaration without its body. Destructured parameters are called `options`. */
function signatureOf(node: ts.Node): string {
  if (ts.isFunctionDeclaration(node) || ts.isMethodDeclaration(node) || ts.isConstructorDeclaration(node)) {
    const parameters = node.parameters.map(({ name, type, dotDotDotToken, questionToken, initializer }) => {
      const shown = `${dotDotDotToken ? "..." : ""}${ts.isIdentifier(name) ? name.text : "options"}`;
      return `${shown}${questionToken || initializer ? "?" : ""}${type ? `: ${type.getText()}` : ""}`;
    });
    const name = ts.isConstructorDeclaration(node) ? "constructor" : node.name?.getText();
    return `${name}(${parameters.join(", ")})${node.type ? `: ${node.type.getText()}` : ""}`;
  }
  const { name, type, postfixToken } = node as ts.PropertySignatureDeclaration;
  return `${name.getText()}${postfixToken?.kind === ts.SyntaxKind.QuestionToken ? "?" : ""}${type ? `: ${type.getText()}` : ""}`;
}

/** The symbol of an overloaded method joins the comments of all overloads, so each one's comment is taken from its text. */
function overloadRows(member: ts.Node): string[] {
  const comment = /^\s*\/\*\*(.*?)\*\//s.exec(member.getFullText())?.[1];
  if (comment === undefined) return []; // The implementation has no comment, and is not public.
  return [`| \`${cell(signatureOf(member))}\` | ${cell(comment.replace(/^\s*\*/gm, "").trim())} |`];
}

function isOverloaded(member: ts.Node, members: readonly ts.Node[]): boolean {
  if (!ts.isMethodDeclaration(member)) return false;
  const name = member.name.getText();
  return members.some((other) => other !== member && ts.isMethodDeclaration(other) && other.name.getText() === name);
}

function section(symbol: CompilerSymbol, isCreatedByUser: boolean): string[] {
  const node = symbol.declarations[0]?.resolve();
  const lines = [`### \`${symbol.name}\``, docOf(symbol)];
  if (node && ts.isFunctionDeclaration(node)) lines.splice(1, 0, `\`${signatureOf(node).replace(/\s+/g, " ")}\``);
  if (node && ts.isTypeAliasDeclaration(node) && node.type.getText().length < 200) {
    lines.push(`\`${node.type.getText().replace(/\s+/g, " ")}\``);
  }
  if (node && (ts.isClassDeclaration(node) || ts.isInterfaceDeclaration(node))) {
    const bases = node.heritageClauses?.flatMap(({ types }) => types.map((type) => `\`${type.getText()}\``)) ?? [];
    if (bases.length > 0) lines.push(`It extends ${bases.join(" and ")}.`);
    const rows = [...node.members].flatMap((member) => {
      const { name, modifierFlags } = member as ts.PropertyDeclaration;
      if (modifierFlags & ts.ModifierFlags.Protected) return [];
      if (isOverloaded(member, node.members)) return overloadRows(member);
      const own = name && checker.getSymbolAtLocation(name);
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
  const module = checker.getSymbolAtLocation(program.getSourceFile(fileOf(folder)) as ts.Node) as CompilerSymbol;
  blocks.push(`## \`${name}\``);
  for (const exported of checker.getExportsOfModule(module).toSorted((one, other) => (one.name < other.name ? -1 : 1))) {
    const symbol = exported.flags & SymbolFlags.Alias ? checker.getAliasedSymbol(exported) : exported;
    if (exported.name !== "wire")
      blocks.push(...section(symbol, ["Agent", "Client", "StoredBlob", "TaskFailed", "TestEnvironment"].includes(symbol.name)));
  }
}
const text = `${blocks.join("\n\n")}\n`;

if (!process.argv.includes("--check")) writeFileSync(TARGET, text);
else if (readFileSync(TARGET, "utf8") !== text)
  throw new Error("docs/reference/typescript.md is out of date. Run `make reference`.");
