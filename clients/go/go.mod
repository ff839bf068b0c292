module queen.invalid/queen

go 1.21
