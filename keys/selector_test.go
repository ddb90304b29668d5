package keys

import (
	"math/rand"
	"strings"
	"testing"
	"time"
)

func TestUniqueSelectorsEncodeTheirMonth(t *testing.T) {
	at := time.Date(2026, 11, 30, 23, 0, 0, 0, time.FixedZone("west", -2*3600)) // December in UTC
	random := rand.New(rand.NewSource(1))
	seen := map[string]bool{}
	for range 1000 {
		selector, err := NewUniqueSelector(random, at)
		if err != nil {
			t.Fatal(err)
		}
		if err := CheckSelector(selector); err != nil {
			t.Fatal(err)
		}
		if month, ok := parseSelectorMonth(selector); !ok || month != 2026*12+11 {
			t.Fatalf("parseSelectorMonth(%q) = %d, %v; want December 2026", selector, month, ok)
		}
		seen[selector] = true
	}
	if len(seen) < 999 {
		t.Errorf("%d of 1000 selectors are distinct, want at least 999", len(seen))
	}
	if _, err := NewUniqueSelector(strings.NewReader("abc"), at); err == nil {
		t.Error("NewUniqueSelector succeeded with a short random source, want an error")
	}
	for _, selector := range []string{"s1", "2613-abcdef", "2600-abcdef", "2611-abcde1", "2611_abcdef", "26x1-abcdef"} {
		if _, ok := parseSelectorMonth(selector); ok {
			t.Errorf("parseSelectorMonth(%q) succeeded, want false", selector)
		}
	}
}
