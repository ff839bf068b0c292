module queen.invalid/conformance

go 1.27.0

require queen.invalid/queen v0.0.0

replace queen.invalid/queen => ../../../clients/go
