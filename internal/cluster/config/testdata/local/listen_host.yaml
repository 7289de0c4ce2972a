listen: "a b:7420"
health: "*.example.com:80"
