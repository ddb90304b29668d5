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

// A healthChecker serves /health and /ready.
type healthChecker struct {
	replica interface {
		State() state.State
		Leader() string
	}
	issues          *issueTracker
	notReadyReasons func() []string // may be nil
	nodeID, version string
	now             func() time.Time
	// certStatus returns when the API's certificate expires, and the error that prevents loading
	// newer files. It is nil if the API uses no certificate or the node's own.
	certStatus atomic.Pointer[func() (notAfter time.Time, err error)]
}

func (h *healthChecker) Register(routes *request.Routes) {
	tags := []string{"Operations"}
	responses := map[string]*huma.Response{"200": {Description: "The node is running", Content: request.JSONContent(routes.Schema(api.Health{}))}}
	routes.RegisterRaw(huma.Operation{
		OperationID: "get-health", Method: http.MethodGet, Path: "/health", Tags: tags, Responses: responses,
		Summary:     "Check liveness: returns 200, with any issues, while the process runs",
		Description: healthDescription,
	}, h.serveHealth)
	routes.RegisterRaw(huma.Operation{
		OperationID: "get-readiness", Method: http.MethodGet, Path: "/ready", Tags: tags,
		Summary:     "Check readiness: returns 200 if the node can take traffic, and 503 otherwise",
		Description: healthDescription,
		Parameters: []*huma.Param{{
			Name: "traffic", In: "query", Description: "The kind of traffic to check readiness for: DNS queries (`dns`, the default) or API requests (`api`).",
			Schema: &huma.Schema{Type: huma.TypeString, Enum: []any{"dns", "api"}},
		}},
		Responses: map[string]*huma.Response{
			"200": {Description: "The node is ready", Content: request.JSONContent(routes.Schema(api.Health{}))},
			"503": {Description: "The node is not ready", Content: request.JSONContent(routes.Schema(api.Health{}))},
		},
	}, h.serveReady)
}

// healthDescription is the OpenAPI description of /health and /ready, which need no token.
const healthDescription = "No token is required, so that load balancers can call this operation. The `issues` field names nodes, addresses and mail " +
	"servers, so it is returned only to tokens with the `admin` or `read` role, and to clients on the node's local socket."

func (h *healthChecker) serveHealth(w http.ResponseWriter, r *http.Request) {
	if !request.FromContext(r.Context()).Caller.IsStaff() {
		request.WriteJSON(w, http.StatusOK, api.Health{Status: "ok", NotReadyCodes: []string{}})
		return
	}
	request.WriteJSON(w, http.StatusOK, h.report(0))
}

// localIssues returns the issues of this node's API and DNS servers.
func (h *healthChecker) localIssues() (issues []cluster.Issue) {
	if h.notReadyReasons != nil {
		if reasons := h.notReadyReasons(); len(reasons) > 0 {
			issues = append(issues, cluster.Issue{Code: "dns_not_serving", Message: strings.Join(reasons, "; ")})
		}
	}
	if issue, ok := h.certificateIssue(); ok {
		issues = append(issues, issue)
	}
	return issues
}

func (h *healthChecker) serveReady(w http.ResponseWriter, r *http.Request) {
	traffic := r.URL.Query().Get("traffic")
	if traffic != "" && traffic != "dns" && traffic != "api" {
		request.InvalidField("traffic", "invalid traffic %q: must be dns or api", request.TruncateInput(traffic)).Write(w)
		return
	}
	mask := blocksDNSTraffic
	if traffic == "api" {
		mask = blocksAPITraffic
	}
	out, code := h.report(mask), http.StatusOK
	if len(out.NotReadyCodes) > 0 {
		code = http.StatusServiceUnavailable
	}
	if !request.FromContext(r.Context()).Caller.IsStaff() {
		out = (api.Health{Status: "ok", NotReadyCodes: out.NotReadyCodes})
		if code != http.StatusOK {
			out.Status = "not_ready"
		}
	}
	request.WriteJSON(w, code, out)
}

// report returns the node's health. Its NotReadyCodes field lists the issues that make the node unfit
// for the traffic in mask.
func (h *healthChecker) report(mask trafficMask) api.Health {
	out := api.Health{
		Status: "ok", Node: h.nodeID, Version: h.version,
		LeaderID: h.replica.Leader(), AppliedIndex: h.replica.State().Index(), NotReadyCodes: []string{}, Issues: h.issues.localNodeIssues(),
	}
	if len(out.Issues) > 0 {
		out.Status = "degraded"
	}
	for _, issue := range out.Issues {
		if issueKinds[issue.Code].blockedTraffic&mask != 0 && issue.Subject == h.nodeID {
			out.Status = "not_ready"
			out.NotReadyCodes = append(out.NotReadyCodes, issue.Code)
		}
	}
	return out
}

// certExpiryWarningPeriod is how long before its expiry the API's certificate becomes an issue. By
// then, a routine renewal is at least two weeks overdue.
const certExpiryWarningPeriod = 14 * 24 * time.Hour

// certificateIssue returns the issue with the API's certificate, if there is one.
func (h *healthChecker) certificateIssue() (cluster.Issue, bool) {
	status := h.certStatus.Load()
	if status == nil {
		return cluster.Issue{}, false
	}
	notAfter, err := (*status)()
	remaining := notAfter.Sub(h.now())
	day := notAfter.UTC().Format(time.DateOnly)
	switch {
	case remaining <= 0:
		return cluster.Issue{Code: "api_certificate_expired", Message: "the API's TLS certificate expired on " + day + ", so clients reject it"}, true
	case err != nil:
		return cluster.Issue{Code: "api_certificate_expiring", Message: fmt.Sprintf("the API's TLS certificate files cannot be loaded (%v); the node is using another certificate, which expires on %s", err, day)}, true
	case remaining < certExpiryWarningPeriod:
		return cluster.Issue{Code: "api_certificate_expiring", Message: "the API's TLS certificate expires on " + day + " and has not been renewed"}, true
	}
	return cluster.Issue{}, false
}
