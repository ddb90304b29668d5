package keystore

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"testing"

	"authd/api"
	"authd/internal/agent/agenttest"
	"authd/internal/agent/failover"
)

// A generatedList is an [http.RoundTripper] whose feed lists the names d0.example, d1.example and so on.
type generatedList struct {
	size int
	item []byte // as JSON, for the name NAME
}

func newGeneratedList(t testing.TB, size int) *failover.Client {
	item, err := json.Marshal(agenttest.RSAFeedItem("NAME"))
	if err != nil {
		t.Fatal(err)
	}
	return newTestClient(t, api.ClientConfig{NodeAddresses: []string{"http://one"}, Transport: generatedList{size, item}}, true)
}

func (l generatedList) RoundTrip(r *http.Request) (*http.Response, error) {
	start, _ := strconv.Atoi(r.FormValue("after"))
	end := min(start+failover.KeysPerPage, l.size)
	page := agenttest.FeedPage(r.FormValue("after"), end)
	page.FullListComplete = end == l.size
	text, err := json.Marshal(page)
	var items [][]byte
	for i := start; i < end; i++ {
		items = append(items, bytes.ReplaceAll(l.item, []byte("NAME"), fmt.Appendf(nil, "d%d.example", i)))
	}
	text = bytes.Replace(text, []byte(`"items":null`), slices.Concat([]byte(`"items":[`), bytes.Join(items, []byte(",")), []byte("]")), 1)
	return &http.Response{StatusCode: http.StatusOK, Body: io.NopCloser(bytes.NewReader(text))}, err
}

// BenchmarkFullList measures the loading of all keys. Compare two sizes, as with -benchtime 100000x.
func BenchmarkFullList(b *testing.B) {
	store := openTestStore(b, newGeneratedList(b, b.N), onDisk(b))
	for !store.replica.current().position.Load().IsComplete {
		if err := store.readPage(b.Context(), 0); err != nil {
			b.Fatal(err)
		}
	}
}

// A page of the list must not rewrite what earlier ones have stored, or the time to load all keys would
// grow faster than their number. A restart interrupts the list.
func TestListOnlyAppends(t *testing.T) {
	const numPages = 12
	opts, nodes := onDisk(t), newGeneratedList(t, numPages*failover.KeysPerPage)
	store := openTestStore(t, nodes, opts)
	readPage := func() (changedBytes int) {
		before, _ := os.ReadFile(filepath.Join(opts.Dir, currentFile))
		err := store.readPage(t.Context(), 0)
		after, readErr := os.ReadFile(filepath.Join(opts.Dir, currentFile))
		if err := cmp.Or(err, readErr); err != nil {
			t.Fatal(err)
		}
		before = append(before, make([]byte, max(0, len(after)-len(before)))...)
		for i, b := range after {
			if b != before[i] {
				changedBytes++
			}
		}
		return changedBytes
	}
	first := readPage()
	for i := 2; i < numPages; i++ { // the last page also writes the index
		if i == numPages/2 {
			store.Close()
			store = openTestStore(t, nodes, opts)
		}
		if got := readPage(); got > first*5/4 {
			t.Errorf("page %d changed %d bytes of the file, but the first one only %d", i, got, first)
		}
	}
	for _, when := range []string{"during the list", "after the list", "after a restart"} {
		for i := range (numPages - 1) * failover.KeysPerPage {
			q := Query{FromDomain: fmt.Sprintf("d%d.example", i)}
			if set := store.replica.lookup(q).set; set == nil || set.Doc.Domain != q.FromDomain {
				t.Fatalf("%s, the store lacks the keys of %s", when, q.FromDomain)
			}
		}
		if when == "during the list" {
			readPage()
		} else {
			store.Close()
			store = openTestStore(t, nodes, opts)
		}
	}
}

// Among a million names, about a hundred pairs have the same tag.
func TestHashesWithOneTagShareTheirBatch(t *testing.T) {
	var p pendingIndex
	p.add([]byte("first-tag1"), []byte("0001"))
	p.add([]byte("other-tag2"), []byte("0002"))
	if got := p.add([]byte("later-tag1"), []byte("0003")); string(got) != "0001" {
		t.Errorf("add() = %q, want the batch of the first hash, which a search finds", got)
	}
}
