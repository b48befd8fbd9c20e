"""The Python agents of typescript/test/turns. The test serves their model and does the work of their tools."""
