package apiserver

import (
	"cmp"
	"time"

	"authd/api"
	"authd/cluster"
	"authd/state/accounts"
)

const (
	expiryWarningPeriod = 14 * 24 * time.Hour
	// maxOneOffTokenTTL is the longest lifetime of a token for one job, such as an export.
	maxOneOffTokenTTL = 2 * time.Hour
)

// addTokens adds issues for the tokens that expire soon. Any admin token can replace another, so
// only the admin token that expires last gets one. A token with another role gets one until it is
// revoked, because nothing else shows that it is no longer needed.
func (l *issueList) addTokens() {
	var lastAdmin *accounts.AccessToken
	for t := range l.st.Accounts().Tokens() {
		lifetime := time.Unix(t.ExpiresAt, 0).Sub(time.Unix(t.CreatedAt, 0))
		switch {
		case t.Role != accounts.RoleAdmin:
			l.addToken(t)
		case t.ExpiresAt != 0 && lifetime <= expiryWarningPeriod:
			// The token is short-lived, like that of a login through single sign-on. It would warn
			// from its first moment, and so would each replacement.
		case lastAdmin == nil, t.ExpiresAt == 0, lastAdmin.IsExpired(t.ExpiresAt):
			lastAdmin = t
		}
	}
	if lastAdmin != nil && lastAdmin.IsExpired(l.now.Add(expiryWarningPeriod).Unix()) {
		expiry := describeExpiry(time.Unix(lastAdmin.ExpiresAt, 0), l.now)
		l.add(api.IssueCredentialExpiring, lastAdmin.ID, "the last admin token %s", expiry).Remedy = remedyAdminToken
	}
}

// addToken adds an issue if the token t expires soon. A short-lived token gets none, because it
// would have the issue for all its life, and so would each replacement.
func (l *issueList) addToken(t *accounts.AccessToken) {
	if t.ExpiresAt == 0 {
		return
	}
	expiry := time.Unix(t.ExpiresAt, 0)
	remaining := expiry.Sub(l.now)
	lifetime := expiry.Sub(time.Unix(t.CreatedAt, 0))
	sendsMail := t.Role == accounts.RoleApp || isPlatformSigner(t)
	pages := sendsMail && lifetime > maxOneOffTokenTTL && remaining < min(cluster.ExpiryPagePeriod, lifetime/10)
	warns := lifetime > expiryWarningPeriod && remaining < expiryWarningPeriod
	isLongExpired := remaining <= -expiryWarningPeriod
	if (pages || warns) && !isLongExpired {
		note := cmp.Or(t.Note, "no note")
		i := l.add(api.IssueCredentialExpiring, t.ID, "token %s (%s) %s", t.ID, note, describeExpiry(expiry, l.now))
		pageIf(i, pages)
	}
}

func isPlatformSigner(t *accounts.AccessToken) bool {
	return t.Role == accounts.RoleSigner && t.Tenant == ""
}

func describeExpiry(expiry, now time.Time) string {
	if expiry.After(now) {
		return "expires on " + expiry.UTC().Format(time.DateOnly)
	}
	return "expired on " + expiry.UTC().Format(time.DateOnly)
}
