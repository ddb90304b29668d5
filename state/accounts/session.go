package accounts

import (
	"slices"
	"sort"

	"authd/state/apply"
)

// A console session is a self-contained cookie, and no node keeps a list of active ones. Only
// sessions that ended before their expiry are stored.

// An EndedSession is a console session whose user has logged out.
type EndedSession struct {
	CookieHash [32]byte `cbor:"1,keyasint"` // SHA-256 of the cookie
	ExpiresAt  int64    `cbor:"2,keyasint"` // when the cookie would have expired
}

// SessionEnded reports whether the user of the session with the given cookie hash has logged out.
func (a *Accounts) SessionEnded(hash [32]byte) bool {
	return slices.ContainsFunc(a.endedSessions, func(s EndedSession) bool { return s.CookieHash == hash })
}

// EndSession records a logout, and forgets the ended sessions that have expired.
func (a *Accounts) EndSession(w apply.Writer, c EndSession) (changed bool, r *apply.Rejection) {
	if c.Session.ExpiresAt <= w.Time() || a.SessionEnded(c.Session.CookieHash) {
		return false, nil
	}
	isExpired := func(s EndedSession) bool { return s.ExpiresAt <= w.Time() }
	ended := slices.DeleteFunc(slices.Clone(a.endedSessions), isExpired)
	ended = ended[max(0, len(ended)+1-maxEndedSessions):]
	i := sort.Search(len(ended), func(i int) bool { return ended[i].ExpiresAt >= c.Session.ExpiresAt })
	a.endedSessions = slices.Insert(ended, i, c.Session)
	return true, nil
}
