module queen.invalid/queen

go 1.27.0
