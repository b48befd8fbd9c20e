"""The endpoint for clients of the Model Context Protocol (docs/integrations/mcp.md)."""
