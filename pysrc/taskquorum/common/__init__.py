"""Code that is shared by the client, the agent and the server."""
