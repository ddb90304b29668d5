package apiserver

import (
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"time"

	"github.com/danielgtaylor/huma/v2"

	"authd/api"
	"authd/cluster"
	"authd/cluster/state"
	"authd/internal/apiserver/request"
)

// health says how the node is.
type health struct {
	replica interface {
		State() state.State
		Leader() string
	}
	wrongs        *wrongs
	ready         func() []string // what is not ready yet; nil: nothing
	node, version string
	now           func() time.Time
	// certificate is when the API's certificate ends, and why newer files are not used; nil: it shows none, or the node's own.
	certificate atomic.Pointer[func() (end time.Time, fault error)]
}

func (h *health) Register(to *request.Routes) {
	tags := []string{"Operating"}
	document := map[string]*huma.Response{"200": {Description: "Health", Content: request.JSONContent(to.Schema(api.Health{}))}}
	to.RegisterRaw(huma.Operation{
		OperationID: "health", Method: http.MethodGet, Path: "/health", Tags: tags, Responses: document,
		Summary:     "200 while the process is up, with what is wrong",
		Description: forOperators,
	}, request.AccessPublic, h.showHealth)
	to.RegisterRaw(huma.Operation{
		OperationID: "ready", Method: http.MethodGet, Path: "/ready", Tags: tags,
		Summary:     "200 when this node may be sent queries, or with for=api requests to the API; 503 otherwise",
		Description: forOperators,
		Parameters: []*huma.Param{{
			Name: "for", In: "query", Description: "The kind of traffic to send. Default: DNS queries.",
			Schema: &huma.Schema{Type: huma.TypeString, Enum: []any{"dns", "api"}},
		}},
		Responses: map[string]*huma.Response{
			"200": {Description: "Ready", Content: request.JSONContent(to.Schema(api.Health{}))},
			"503": {Description: "Not ready", Content: request.JSONContent(to.Schema(api.Health{}))},
		},
	}, request.AccessPublic, h.showReady)
}

// forOperators is the description of what answers everybody.
const forOperators = "It answers everybody, as load balancers need it. The field wrong names nodes, addresses and mail servers. " +
	"So only a token with scope admin or read gets it, or a client on the node's local socket."

func (h *health) showHealth(w http.ResponseWriter, r *http.Request) {
	if !request.FromContext(r.Context()).Caller.IsStaff() {
		request.WriteJSON(w, http.StatusOK, api.Health{Status: "ok", Problems: []string{}})
		return
	}
	request.WriteJSON(w, http.StatusOK, h.report(0))
}

// wrong is what is wrong with the API and the DNS server of this machine.
func (h *health) wrong() (list []cluster.Issue) {
	if h.ready != nil {
		if reasons := h.ready(); len(reasons) > 0 {
			list = append(list, cluster.Issue{Code: "dns", Message: strings.Join(reasons, "; ")})
		}
	}
	if code, message := h.certificateProblem(); message != "" {
		list = append(list, cluster.Issue{Code: code, Message: message})
	}
	return list
}

func (h *health) showReady(w http.ResponseWriter, r *http.Request) {
	what := r.URL.Query().Get("for")
	if what != "" && what != "dns" && what != "api" {
		request.Invalid("for", "%q is not dns or api", request.Truncate(what)).Write(w)
		return
	}
	blocking := blocksDNS
	if what == "api" {
		blocking = blocksAPI
	}
	out, code := h.report(blocking), http.StatusOK
	if len(out.Problems) > 0 {
		code = http.StatusServiceUnavailable
	}
	if !request.FromContext(r.Context()).Caller.IsStaff() {
		if out = (api.Health{Status: "ok", Problems: out.Problems}); code != http.StatusOK {
			out.Status = "not ready"
		}
	}
	request.WriteJSON(w, code, out)
}

// report says how this node is, and what of it keeps somebody from sending it something.
func (h *health) report(what blocks) api.Health {
	out := api.Health{
		Status: "ok", Node: h.node, Version: h.version,
		Leader: h.replica.Leader(), Index: h.replica.State().Index(), Problems: []string{}, Issues: h.wrongs.here(),
	}
	if len(out.Issues) > 0 {
		out.Status = "degraded"
	}
	for _, w := range out.Issues {
		if wrongKinds[w.Code].blocks&what != 0 && w.Subject == h.node {
			out.Status, out.Problems = "not ready", append(out.Problems, w.Code)
		}
	}
	return out
}

// apiCertificateWarning is how long before its end the API's certificate is a
// problem: whoever renews it has had two weeks and more by then.
const apiCertificateWarning = 14 * 24 * time.Hour

// certificateProblem says what is wrong with the certificate that the API shows.
func (h *health) certificateProblem() (code, message string) {
	c := h.certificate.Load()
	if c == nil {
		return "", ""
	}
	code = "api_certificate"
	end, fault := (*c)()
	left := end.Sub(h.now())
	day := end.UTC().Format(time.DateOnly)
	switch {
	case left <= 0:
		return "api_certificate_ended", "the API's certificate ended on " + day + ": clients refuse it"
	case fault != nil:
		return code, fmt.Sprintf("the API's certificate cannot be used as it is in the files (%v); another one is in use until %s", fault, day)
	case left < apiCertificateWarning:
		return code, "the API's certificate ends on " + day + " and was not replaced"
	}
	return "", ""
}
