package accounts

import (
	"encoding/binary"
	"fmt"
	"testing"

	"authd/cluster/state/apply"
)

func TestTokenKeepsItsScope(t *testing.T) {
	w := newWorld(t)
	access := AccessToken{ID: "t1", Hash: [32]byte{1}, Scope: ScopeRead}
	w.MustApply(AddAccessToken{access})
	if w.MustApply(AddAccessToken{access}) {
		t.Error("the same token again is a change")
	}
	access.Scope = ScopeAdmin
	w.MustReject(AddAccessToken{access}, apply.KindConflict, "id", "already")
}

func TestTokensAreBounded(t *testing.T) {
	w := newWorld(t)
	token := func(i uint64) AccessToken {
		a := AccessToken{ID: fmt.Sprintf("t%d", i), Scope: ScopeRead}
		binary.BigEndian.PutUint64(a.Hash[:], i+1)
		return a
	}
	for i := range uint64(MaxTokens - 1) {
		one := token(i)
		w.a.keepToken(&one)
	}
	w.MustApply(AddAccessToken{token(MaxTokens)})
	w.MustReject(AddAccessToken{token(MaxTokens + 1)}, apply.KindInvalid, "id", "at most 100000")
}
