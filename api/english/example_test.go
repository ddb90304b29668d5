package english_test

import (
	"fmt"

	"authd/api/english"
)

func ExampleCount() {
	for _, n := range []int{0, 1, 999, 1000, 1_200_000, -100, -18204} {
		fmt.Println(english.Count(n, "domain"))
	}
	// Output:
	// 0 domains
	// 1 domain
	// 999 domains
	// 1,000 domains
	// 1,200,000 domains
	// -100 domains
	// -18,204 domains
}
