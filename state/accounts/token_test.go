package accounts

import (
	"encoding/binary"
	"fmt"
	"testing"

	"authd/state/apply"
)

func TestAddAccessTokenCannotChangeRole(t *testing.T) {
	f := newFixture(t)
	token := AccessToken{ID: "t1", Hash: [32]byte{1}, Role: RoleStaff}
	f.MustApply(AddAccessToken{token})
	if f.MustApply(AddAccessToken{token}) {
		t.Error("adding the same token again reported a change")
	}
	token.Role = RoleAdmin
	f.MustReject(AddAccessToken{token}, apply.KindConflict, "id", "already")
}

func TestAccessTokenLimit(t *testing.T) {
	f := newFixture(t)
	token := func(i uint64) AccessToken {
		a := AccessToken{ID: fmt.Sprintf("t%d", i), Role: RoleStaff}
		binary.BigEndian.PutUint64(a.Hash[:], i+1)
		return a
	}
	for i := range uint64(MaxTokens - 1) {
		tok := token(i)
		f.accounts.storeToken(&tok)
	}
	f.MustApply(AddAccessToken{token(MaxTokens)})
	f.MustReject(AddAccessToken{token(MaxTokens + 1)}, apply.KindInvalid, "id", "at most 100000")
}
