"""A unit beside nginx, and units behind the load balancers of deploy/up."""
