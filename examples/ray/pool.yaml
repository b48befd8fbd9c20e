name: primes
task_types: [count_primes]
command: taskquorum agent worker:agent
maximum: 4
agent:
  idle: 30s
ray:
  runtime_env:
    working_dir: .
