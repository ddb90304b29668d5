package apply

import (
	"strings"
	"testing"

	"authd/api"
)

func TestLongFieldDoesNotHideShortOne(t *testing.T) {
	for size := range maxSmallChangeSize {
		after := Fields{"pool": "new", "labels": strings.Repeat("x", size)}
		if c := NewChange(api.ObjectDomain, "", Fields{"pool": "old"}, after); !c.Updates("pool") {
			t.Fatalf("with %d bytes of labels, the change lacks the old pool", size)
		}
	}
}
