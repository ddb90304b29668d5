package apiserver

import (
	"crypto/sha256"
	"net/http"

	"github.com/prometheus/client_golang/prometheus"

	"authd/cluster"
	"authd/cluster/state"
	"authd/internal/apiserver/request"
	"authd/internal/apiserver/setup"
)

// Reasons for which requests are refused for their token, as the metric has them. The log
// says why a token is not valid.
const (
	authReasonNoToken  = "no_token"  // there was none: whoever looks around
	authReasonBadToken = "bad_token" // it is unknown, has expired, or came from elsewhere
	authReasonScope    = "scope"     // it is valid, and its scope does not allow the call
)

// logins counts what is done with access tokens that an operator should hear of.
type tokenMetrics struct {
	rejected      *prometheus.CounterVec
	adminsCreated prometheus.Counter
	logLimiter    cluster.LogLimiter
}

func newTokenMetrics() *tokenMetrics {
	m := &tokenMetrics{
		rejected: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "authd_api_logins_refused_total", Help: "Requests refused for their token.",
		}, []string{"reason"}),
		adminsCreated: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "authd_api_admin_tokens_made_total", Help: "Admin tokens made through this node.",
		}),
	}
	for _, reason := range []string{authReasonNoToken, authReasonBadToken, authReasonScope} {
		m.rejected.WithLabelValues(reason) // from the start, so that a first one is seen as a change
	}
	return m
}

// unauthorized notes a request that no valid token came with.
func (h *Handler) recordUnauthorized(st state.State, r *http.Request) {
	token := request.BearerToken(r)
	if token == "" {
		h.tokenMetrics.rejected.WithLabelValues(authReasonNoToken).Inc()
		return
	}
	detail, tokenID := "there is no such token", ""
	if len(token) == setup.LinkSecretLength {
		detail = "there is no such set-up link, or it was revoked, or it has expired"
	}
	if t, ok := st.Accounts().TokenByHash(sha256.Sum256([]byte(token))); ok {
		detail, tokenID = "the token is not valid from this address", t.ID
		if t.ExpiresAt != 0 && h.now().Unix() >= t.ExpiresAt {
			detail = "the token has expired"
		}
	}
	source := request.ClientAddress(r).String()
	if request.IsLocal(r) {
		source = request.LocalActorID
	}
	h.recordAuthFailure(authReasonBadToken, detail, tokenID, source)
}

// refuseLogin counts a refused request, and logs one a minute for each address and reason.
func (h *Handler) recordAuthFailure(reason, detail, tokenID, source string) {
	h.tokenMetrics.rejected.WithLabelValues(reason).Inc()
	if suppressed, ok := h.tokenMetrics.logLimiter.Allow(source + " " + detail + " " + tokenID); ok {
		h.logger.Warn("a request was refused for its token", "why", detail, "token", tokenID, "from", source, "unsaid", suppressed)
	}
}
