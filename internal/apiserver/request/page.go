package request

import (
	"encoding/base64"
	"iter"
	"strings"
)

// PageParams holds the query parameters of a paginated list.
type PageParams struct {
	Limit  int    `query:"limit" default:"100" minimum:"1" maximum:"1000" doc:"Maximum number of items to return."`
	Cursor string `query:"cursor" maxLength:"400" doc:"Opaque cursor from the next field of the previous page."`
}

// MaxScanPerPage limits the objects that are examined for one page, so that a filter with few
// matches cannot occupy a CPU. A page that reaches the limit is short, and has a cursor.
const MaxScanPerPage = 20_000

// cursorPrefix identifies the format of a cursor, so that other formats can be rejected.
const cursorPrefix = "1:"

// CursorAfter returns the cursor for the page that follows the item with the given ID.
func CursorAfter(id string) string {
	return base64.RawURLEncoding.EncodeToString([]byte(cursorPrefix + id))
}

// LastSeenID returns the ID of the last item on the previous page, or "" for the first page.
func (p PageParams) LastSeenID() (string, error) {
	if p.Cursor == "" {
		return "", nil
	}
	decoded, err := base64.RawURLEncoding.DecodeString(p.Cursor)
	id, ok := strings.CutPrefix(string(decoded), cursorPrefix)
	if err != nil || !ok {
		return "", InvalidField("cursor",
			"invalid cursor %q: use the value of next from the previous page, or omit it", TruncateInput(p.Cursor))
	}
	return id, nil
}

// Paginate returns page p of seq, with each item converted by view, and the cursor for the next
// page. seq must be sorted by key.
func Paginate[S, T any](
	p PageParams, seq iter.Seq[*S], key func(*S) string, view func(*S) T,
) (items []T, next string, err error) {
	after, err := p.LastSeenID()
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
