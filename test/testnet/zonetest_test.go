package testnet

import "testing"

func TestRunPatternFor(t *testing.T) {
	for _, c := range []struct{ name, run, want string }{
		{"TestA", "", "^TestA$"},
		{"TestA", "A|B", "^TestA$"},
		{"TestA", "A/x|B", "^TestA$/x"},
		{"TestB", "A/x|B", "^TestB$"},
		{"TestA", "A/x|B/y|A/z", "^TestA$/x|^TestA$/z"},
		{"TestB", "(A|B)/(x|y)", "^TestB$/(x|y)"},
		{"TestA", `A/[|(]\||B`, `^TestA$/[|(]\|`},
		{"TestA/v1.2", "A", `^TestA$/^v1\.2$`},
		{"TestA/x_y", "A/x y/z", "^TestA$/^x_y$/z"},
	} {
		if got := runPatternFor(c.name, c.run); got != c.want {
			t.Errorf("runPatternFor(%q, %q) = %q, want %q", c.name, c.run, got, c.want)
		}
	}
}
