//go:build !lab

package main

import (
	"fmt"
	"os"
)

func main() {
	fmt.Fprintln(os.Stderr, "data: the lab build tag is required: go run -tags lab ./bench/data")
	os.Exit(1)
}
