package servertest

import (
	"context"
	"crypto/sha256"
	"maps"
	"slices"
	"strings"
	"time"

	"authd/cluster"
	"authd/state/accounts"
)

// RecordSigner adds c to the status of the first member.
func (r *LocalNode) RecordSigner(c cluster.SignerContact) {
	r.Mutex.Lock()
	defer r.Mutex.Unlock()
	r.Members = slices.Clone(r.Members)
	list := slices.Clone(r.Members[0].Signers)
	i := slices.IndexFunc(list, func(old cluster.SignerContact) bool {
		return old.TokenID == c.TokenID && old.Address == c.Address
	})
	if i >= 0 {
		list[i] = c.Merge(list[i])
	} else {
		list = append(list, c)
	}
	r.Members[0].Signers = list
}

// RecordTokenUse adds the use to the status of the first member, if there is one.
func (r *LocalNode) RecordTokenUse(id string, at int64) {
	r.Mutex.Lock()
	defer r.Mutex.Unlock()
	if len(r.Members) == 0 || r.Members[0].TokenUses[id] == at {
		return
	}
	uses := make(map[string]int64)
	maps.Copy(uses, r.Members[0].TokenUses)
	uses[id] = at
	r.Members = slices.Clone(r.Members)
	r.Members[0].TokenUses = uses
}

// CatchUp fails if r.Lag is set.
func (r *LocalNode) CatchUp(context.Context) error {
	if r.Lag > 0 {
		return cluster.ErrNoLeader
	}
	return nil
}

// TryCatchUp calls r.OnTryCatchUp, if it is set. It fails if ctx is done, or if r lags or has no
// leader.
func (r *LocalNode) TryCatchUp(ctx context.Context) bool {
	if ctx.Err() != nil {
		return false
	}
	if r.OnTryCatchUp != nil {
		r.OnTryCatchUp()
	}
	return r.Lag == 0 && !r.NodeCondition.NoLeader
}

// APIEndpoints returns an endpoint for each of r.Members, on the host of its peer address.
func (r *LocalNode) APIEndpoints() (list []cluster.APIEndpoint) {
	r.Mutex.Lock()
	defer r.Mutex.Unlock()
	for _, m := range r.Members {
		list = append(list, cluster.APIEndpoint{ID: m.ID, URL: "https://" + strings.Replace(m.Address, ":7301", ":8301", 1)})
	}
	return list
}

// PropagationWait reports that no name server is behind.
func (r *LocalNode) PropagationWait() time.Duration { return 0 }

// AddMailServer adds a mail server whose last request for keys was at the given time. It also adds
// a signer token with the given ID, unless that exists.
func (e *Env) AddMailServer(at time.Time, token string) {
	e.Helper()
	if _, ok := e.State().Accounts().Token(token); !ok {
		t := accounts.AccessToken{ID: token, Hash: sha256.Sum256([]byte(token)), Role: accounts.RoleSigner}
		e.MustApply(accounts.AddAccessToken{Token: t})
	}
	e.RecordSigner(cluster.SignerContact{TokenID: token, Address: "192.0.2.25", LastRequestAt: at.Unix()})
}
