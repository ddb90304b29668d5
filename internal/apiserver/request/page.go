package request

import (
	"encoding/base64"
	"iter"
	"strings"
)

// Page is the query of a list: how many, and from where on.
type PageParams struct {
	Limit  int    `query:"limit" default:"100" minimum:"1" maximum:"1000" doc:"Maximum number of items."`
	Cursor string `query:"cursor" maxLength:"400" doc:"The value of next from the previous page; opaque."`
}

// MaxWalk bounds how many objects one page goes through, so that a filter that
// matches little cannot hold a core: the page is then short and has a next.
const MaxScanPerPage = 20_000

// cursorPrefix makes a cursor recognisable, and one of another format refusable.
const cursorPrefix = "1:"

// CursorAfter is the cursor of the page after an item.
func CursorAfter(id string) string {
	return base64.RawURLEncoding.EncodeToString([]byte(cursorPrefix + id))
}

// After is the id that the page before ended with; empty on the first page.
func (p PageParams) After() (string, error) {
	if p.Cursor == "" {
		return "", nil
	}
	decoded, err := base64.RawURLEncoding.DecodeString(p.Cursor)
	id, ok := strings.CutPrefix(string(decoded), cursorPrefix)
	if err != nil || !ok {
		return "", Invalid("cursor", "cursor %q is unknown: use the value of next from the last reply, or leave it out", Truncate(p.Cursor))
	}
	return id, nil
}

// Paged takes one page of a walk. key gives each object's place: the walk is in
// order of keys.
func Paginate[S, T any](p PageParams, seq iter.Seq[*S], key func(*S) string, view func(*S) T) (items []T, next string, err error) {
	after, err := p.After()
	if err != nil {
		return nil, "", err
	}
	items = []T{}
	last := ""
	for s := range seq {
		k := key(s)
		if p.Cursor != "" && k <= after {
			continue
		}
		if len(items) == p.Limit {
			return items, CursorAfter(last), nil
		}
		items, last = append(items, view(s)), k
	}
	return items, "", nil
}
