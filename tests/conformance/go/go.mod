module queen.invalid/conformance

go 1.21

require queen.invalid/queen v0.0.0

replace queen.invalid/queen => ../../../clients/go
