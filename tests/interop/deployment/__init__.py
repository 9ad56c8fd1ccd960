"""The image, the chart, service managers and load balancers, without booting any."""
