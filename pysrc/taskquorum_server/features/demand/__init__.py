"""The demand for agents, which autoscalers read, and the reports of pools that cannot meet it."""
