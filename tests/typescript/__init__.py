"""The cluster, the Python agent and the Python chat routes that the tests in typescript/test use."""
