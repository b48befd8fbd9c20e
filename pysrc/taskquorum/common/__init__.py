"""What clients, agents and servers share."""
