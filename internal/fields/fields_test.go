package fields

import (
	"fmt"
	"testing"
	"time"
)

func TestOf(t *testing.T) {
	type Embedded struct {
		List []string `json:"list,omitzero" doc:"Text."`
		ETag string   `json:"-"`
	}
	object := struct {
		Embedded
		Count int       `json:"count"`
		Open  *bool     `json:"open"`
		Unset *string   `json:"unset"`
		Time  time.Time `json:"time"`
	}{Embedded{[]string{"a", "b"}, "x"}, 0, new(false), nil, time.Unix(0, 0)}
	const want = "[{list Text. [a b]} {count  [0]} {open  [no]} {unset  []} {time  [1970-01-01T00:00:00Z]}]"
	if got := fmt.Sprint(Of(object)); got != want {
		t.Errorf("Of() = %s, want %s", got, want)
	}
}
