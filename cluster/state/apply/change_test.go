package apply

import (
	"strings"
	"testing"
)

func TestLongFieldDoesNotHideShortOne(t *testing.T) {
	for size := range maxSmallChangeSize {
		data := NewEventData()
		data.AddSmallChange(Fields{"pool": "old"}, Fields{"pool": "new", "labels": strings.Repeat("x", size)})
		if !strings.Contains(string(data.buf), `"pool":"old"`) {
			t.Fatalf("with %d bytes of labels, the change lacks the old pool", size)
		}
	}
}
