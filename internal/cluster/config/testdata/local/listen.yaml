listen: 10.0.0.1
health: :0
