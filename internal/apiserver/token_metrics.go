package apiserver

import (
	"crypto/sha256"
	"net/http"

	"github.com/prometheus/client_golang/prometheus"

	"authd/cluster"
	"authd/internal/apiserver/request"
	"authd/internal/apiserver/setup"
	"authd/state"
)

// These are the values of the reason label for requests that are rejected because of their token.
// The log gives the details.
const (
	authReasonNoToken   = "no_token"          // the request had no token
	authReasonBadToken  = "invalid_token"     // unknown, expired, or used from a forbidden address
	authReasonWrongRole = "insufficient_role" // valid, but its role does not allow the operation
)

// tokenMetrics counts the security-relevant uses of access tokens.
type tokenMetrics struct {
	authFailures       *prometheus.CounterVec
	adminTokensCreated prometheus.Counter
	logLimiter         cluster.LogLimiter
}

func newTokenMetrics() *tokenMetrics {
	m := &tokenMetrics{
		authFailures: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "authd_api_auth_failures_total",
			Help: "Requests rejected because the token was missing, invalid or had an insufficient role.",
		}, []string{"reason"}),
		adminTokensCreated: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "authd_api_admin_tokens_added_total", Help: "Admin tokens added through this node.",
		}),
	}
	for _, reason := range []string{authReasonNoToken, authReasonBadToken, authReasonWrongRole} {
		// Create the series now, so that its first increment is visible as a change.
		m.authFailures.WithLabelValues(reason)
	}
	return m
}

// recordUnauthorized records a request that had no valid token.
func (h *Handler) recordUnauthorized(st state.State, r *http.Request) {
	token := request.BearerToken(r)
	if token == "" {
		h.tokenMetrics.authFailures.WithLabelValues(authReasonNoToken).Inc()
		return
	}
	detail, tokenID := "unknown token", ""
	if setup.IsLinkSecret(token) {
		detail = "unknown, revoked or expired setup link"
	}
	if t, ok := st.Accounts().TokenByHash(sha256.Sum256([]byte(token))); ok {
		detail = "the token is not valid from this address"
		tokenID = t.ID
		if t.IsExpired(h.now().Unix()) {
			detail = "the token has expired"
		}
	}
	h.recordAuthFailure(authReasonBadToken, detail, tokenID, request.Source(r))
}

// recordAuthFailure counts a rejected request. It logs at most one per minute for each combination
// of source address, detail and token.
func (h *Handler) recordAuthFailure(reason, detail, tokenID, source string) {
	h.tokenMetrics.authFailures.WithLabelValues(reason).Inc()
	if suppressed, ok := h.tokenMetrics.logLimiter.Allow(source + " " + detail + " " + tokenID); ok {
		h.logger.Warn("request authentication failed", "reason", detail, "token", tokenID, "from", source,
			"suppressed", suppressed)
	}
}
