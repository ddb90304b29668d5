package signing

import (
	"bytes"
	"strconv"
	"testing"

	"authd/api"
	"authd/cluster/state"
	"authd/internal/apiserver/request"
	"authd/keys"
)

func TestOpenKeysAreFoundByAllThatTheyWereSealedFor(t *testing.T) {
	o := newOpenKeys()
	id := state.ID{1}
	k := keys.Key{ID: 1, Sealed: []byte("sealed")}
	o.put(id, &k, released{PEM: "key"})
	if one, ok := o.get(id, &k); !ok || one.PEM != "key" {
		t.Fatalf("%t", ok)
	}
	for name, other := range map[string]struct {
		id  state.ID
		key keys.Key
	}{
		"another domain":            {state.ID{2}, k},
		"another key of the domain": {id, keys.Key{ID: 2, Sealed: k.Sealed}},
		"sealed anew":               {id, keys.Key{ID: 1, Sealed: []byte("resealed")}},
		"revoked":                   {id, keys.Key{ID: 1}},
	} {
		if _, ok := o.get(other.id, &other.key); ok {
			t.Errorf("%s has the key", name)
		}
	}
}

func TestOpenKeysAreBoundedAndForgotten(t *testing.T) {
	o := newOpenKeys()
	for i := range maxOpen + 10 {
		o.put(state.ID{}, &keys.Key{ID: uint32(i + 1), Sealed: []byte(strconv.Itoa(i))}, released{})
	}
	if len(o.keys) != maxOpen {
		t.Errorf("%d keys are open, at most %d may be", len(o.keys), maxOpen)
	}
	o.sweep()
	last := keys.Key{ID: maxOpen + 10, Sealed: []byte(strconv.Itoa(maxOpen + 9))}
	o.get(state.ID{}, &last)
	o.sweep()
	if len(o.keys) != 1 {
		t.Errorf("%d keys are open after a time in which one was asked for", len(o.keys))
	}
	o.sweep()
	if len(o.keys) != 0 || o.armed {
		t.Errorf("%d keys are open that nobody asks for", len(o.keys))
	}
}

// The text that is kept is never that of a document that says something else.
func TestDocumentOfKeysIsWrittenAnewWhenItChanges(t *testing.T) {
	o, q := newOpenKeys(), signingQuestion{"mta", "", "customer.example"}
	doc := api.SigningDocument{Selectors: []api.SigningKey{{Selector: "a", PublicKey: "MII", Key: "one"}}, Selector: "a", Key: "one", Domain: "send.customer.example"}
	before, _, _ := state.State{}.Apply(1, nil)
	after, _, _ := before.Apply(2, nil)
	first := o.encode(before, q, &doc, nil)
	if o.reply(before, q) != first || o.reply(after, q) != nil || o.reply(after, signingQuestion{"other", "", q.from}) != nil {
		t.Error("a reply is kept for another state, or for another token")
	}
	if same := o.encode(after, q, &doc, nil); &same.body[0] != &first.body[0] {
		t.Error("the same document is written twice")
	}
	for what, change := range map[string]func(*api.SigningDocument){
		"another host for bounces": func(s *api.SigningDocument) { s.BounceHost = "b.example" },
		"unverifiable":             func(s *api.SigningDocument) { s.Unverifiable = true },
		"another selector": func(s *api.SigningDocument) {
			s.Selectors = []api.SigningKey{{Selector: "b", PublicKey: "MII", Key: "one"}}
		},
	} {
		other := doc
		change(&other)
		if got, want := string(o.encode(after, q, &other, nil).body), string(bytes.TrimSpace(request.EncodeJSON(other))); got != want {
			t.Errorf("%s: %s, want %s", what, got, want)
		}
	}
}
