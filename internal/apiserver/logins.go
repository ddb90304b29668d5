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
	loginWithout = "no_token"  // there was none: whoever looks around
	loginInvalid = "bad_token" // it is unknown, has expired, or came from elsewhere
	loginScope   = "scope"     // it is valid, and its scope does not allow the call
)

// logins counts what is done with access tokens that an operator should hear of.
type logins struct {
	refused *prometheus.CounterVec
	admins  prometheus.Counter
	logs    cluster.LogLimiter
}

func newLogins() *logins {
	l := &logins{
		refused: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "authd_api_logins_refused_total", Help: "Requests refused for their token.",
		}, []string{"reason"}),
		admins: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "authd_api_admin_tokens_made_total", Help: "Admin tokens made through this node.",
		}),
	}
	for _, reason := range []string{loginWithout, loginInvalid, loginScope} {
		l.refused.WithLabelValues(reason) // from the start, so that a first one is seen as a change
	}
	return l
}

// unauthorized notes a request that no valid token came with.
func (h *Handler) unauthorized(m state.State, r *http.Request) {
	text := request.BearerToken(r)
	if text == "" {
		h.logins.refused.WithLabelValues(loginWithout).Inc()
		return
	}
	why, id := "there is no such token", ""
	if len(text) == setup.LinkSecretLength {
		why = "there is no such set-up link, or it was revoked, or it has expired"
	}
	if t, ok := m.Accounts().TokenByHash(sha256.Sum256([]byte(text))); ok {
		why, id = "the token is not valid from this address", t.ID
		if t.ExpiresAt != 0 && h.now().Unix() >= t.ExpiresAt {
			why = "the token has expired"
		}
	}
	from := request.ClientAddress(r).String()
	if request.IsLocal(r) {
		from = request.LocalActorID
	}
	h.refuseLogin(loginInvalid, why, id, from)
}

// refuseLogin counts a refused request, and logs one a minute for each address and reason.
func (h *Handler) refuseLogin(reason, why, id, from string) {
	h.logins.refused.WithLabelValues(reason).Inc()
	if left, ok := h.logins.logs.Allow(from + " " + why + " " + id); ok {
		h.logger.Warn("a request was refused for its token", "why", why, "token", id, "from", from, "unsaid", left)
	}
}
