# The website that `make docs` builds from docs/. Set DOCS_URL to the address where you publish it.
site_name: taskquorum
site_description: A distributed task coordination engine for AI agents, built on Raft, whose tasks survive crashes and stay within a budget.
site_url: !ENV [DOCS_URL, "http://localhost:8000/"]
site_dir: build/site

theme:
  font: false
  features: [content.code.copy, navigation.footer, navigation.sections, navigation.tabs, search.highlight]

extra_css: [stylesheets/tables.css]

markdown_extensions:
  - tables
  - pymdownx.highlight
  - pymdownx.snippets: { check_paths: true }
  - pymdownx.superfences
  - toc: { permalink: true, toc_depth: 3 }

plugins:
  - search
  - llmstxt:
      full_output: llms-full.txt
      sections:
        Getting started: [index.md, getting-started/*.md]
        Guides: [guides/*.md]
        Integrations: [integrations/*.md]
        Concepts: [concepts/*.md]
        Operations: [operations/*.md]
        Reference: [reference/*.md]
        Internals: [internals/*.md]

nav:
  - Getting started:
      - index.md
      - getting-started/install.md
      - getting-started/quickstart.md
      - getting-started/tutorial.md
      - getting-started/examples.md
  - Guides:
      - Coordinating agents:
          - guides/fleets.md
          - guides/graphs.md
          - guides/reuse.md
          - guides/keys.md
          - guides/locks.md
          - guides/conflicts.md
          - guides/negotiation.md
      - Writing durable tasks:
          - guides/steps.md
          - guides/model-calls.md
          - guides/approvals.md
          - guides/budgets.md
          - guides/effects.md
          - guides/waiting.md
          - guides/conversations.md
          - guides/streaming.md
          - guides/unit-tests.md
      - Managing tasks:
          - guides/tasks.md
          - guides/types.md
          - guides/files.md
          - guides/schedules.md
          - guides/handlers.md
          - guides/replay.md
          - guides/rerun.md
      - Running agents:
          - guides/agents.md
          - guides/updating-agents.md
          - guides/programs.md
          - guides/pools.md
      - Web applications:
          - guides/web-apps.md
          - guides/chat.md
          - guides/webhooks.md
          - guides/http.md
      - TypeScript:
          - guides/typescript.md
          - guides/typescript-agents.md
  - Integrations:
      - integrations/pydantic-ai.md
      - integrations/langchain.md
      - integrations/openai-agents.md
      - integrations/langgraph.md
      - integrations/mcp.md
      - integrations/ray.md
      - integrations/kubernetes.md
  - Concepts:
      - concepts/overview.md
      - concepts/choosing.md
      - concepts/guarantees.md
      - concepts/scheduling.md
      - concepts/comparison.md
  - Operations:
      - operations/deploy.md
      - operations/containers.md
      - operations/autoscaling.md
      - operations/capacity.md
      - operations/access.md
      - operations/sign-in.md
      - operations/threat-model.md
      - operations/administration.md
      - operations/backup.md
      - operations/blob-storage.md
      - operations/dashboard.md
      - operations/tracing.md
      - operations/alerts.md
      - operations/mirror.md
      - operations/troubleshooting.md
      - Changelog: operations/changelog.md
  - Reference:
      - reference/python.md
      - reference/typescript.md
      - reference/cli.md
      - reference/api.md
      - reference/configuration.md
      - reference/errors.md
      - reference/metrics.md
      - reference/limits.md
      - reference/known-limits.md
      - reference/tasks.md
      - reference/agents.md
      - reference/replay.md
      - reference/model-calls.md
      - reference/chat.md
      - reference/patches.md
      - reference/performance.md
      - reference/glossary.md
  - Internals:
      - internals/architecture.md
      - internals/agent-protocol.md
      - internals/scheduler.md
      - internals/invariants.md
      - internals/testing.md
      - internals/releasing.md
      - internals/history-format.md
