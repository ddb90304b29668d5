package apiserver

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/danielgtaylor/huma/v2"

	"authd/api"
	"authd/cluster"
	"authd/internal/apiserver/domains"
	"authd/internal/apiserver/nodes"
	"authd/internal/apiserver/request"
	"authd/internal/apiserver/signing"
	"authd/state"
	"authd/state/health"
)

// A statusHandler serves the status of the cluster, and the liveness and readiness of this node.
type statusHandler struct {
	*Config
	// certStatus returns when the API's certificate expires, and the error that prevents loading
	// newer files. It is nil if the API uses no certificate or the node's own.
	certStatus atomic.Pointer[func() (notAfter time.Time, err error)]
}

func (h *statusHandler) Register(routes *request.Routes) {
	const summary = "Get the issues, nodes, mail servers and domain counts"
	routes.Register(request.Op("get-status", "GET /v1/status", summary), h.getStatus)
	content := request.JSONContent(routes.Schema(api.Health{}))
	routes.RegisterRaw(huma.Operation{
		OperationID: "get-health", Method: http.MethodGet, Path: "/health",
		Summary:   "Check liveness: returns 200 while the process runs",
		Responses: map[string]*huma.Response{"200": {Description: "The node is running", Content: content}},
	}, func(w http.ResponseWriter, r *http.Request) { h.writeHealth(w, r, []string{}) })
	routes.RegisterRaw(huma.Operation{
		OperationID: "get-readiness", Method: http.MethodGet, Path: "/ready",
		Summary: "Check readiness: returns 200 if the node can take traffic, and 503 otherwise",
		Parameters: []*huma.Param{{
			Name:        "traffic",
			In:          "query",
			Description: "The kind of traffic: DNS queries (`dns`, the default) or API requests (`api`).",
			Schema:      &huma.Schema{Type: huma.TypeString, Enum: []any{"dns", "api"}},
		}},
		Responses: map[string]*huma.Response{
			"200": {Description: "The node is ready", Content: content},
			"503": {Description: "The node is not ready", Content: content},
		},
	}, h.serveReady)
}

// gatherFacts queries every member, which takes at most a second.
func (h *statusHandler) gatherFacts(ctx context.Context) facts {
	members := h.Members.Status(ctx)
	f := facts{st: h.LocalNode.State(), now: h.Now(), members: members}
	f.signers = signing.ListSigners(f.st, members, f.now.Unix())
	if i := slices.IndexFunc(members, func(m cluster.MemberStatus) bool { return m.ID == h.NodeID }); i >= 0 {
		f.self = members[i]
		return f
	}
	// This node is waiting for the cluster's data, or has been deleted.
	f.self.ID = h.NodeID
	f.self.Condition = h.LocalNode.Condition()
	f.self.Healthy = !f.self.Fenced
	f.self.ServingDNS = h.dnsIssue() == nil
	f.self.Issues = append(h.LocalNode.Issues(), h.localIssues()...)
	return f
}

func (h *statusHandler) getStatus(ctx context.Context, _ *struct{}) (*struct{ Body api.Status }, error) {
	var storage cluster.StorageVersionStatus
	var wg sync.WaitGroup
	wg.Go(func() { storage = h.LocalNode.StorageVersion(ctx) }) // it queries every member too
	f := h.gatherFacts(ctx)
	wg.Wait()
	out := api.Status{
		Issues:               listIssues(f),
		ID:                   f.st.Settings().ClusterID,
		LeaderID:             h.LocalNode.Leader(),
		Nodes:                []api.Member{},
		Signers:              f.signers,
		Domains:              countDomains(f.st),
		VerificationDisabled: f.st.Settings().VerificationDisabled,
		AppliedIndex:         f.st.Index(),
		RecoveryEpoch:        f.st.RecoveryEpoch(),
		StorageVersion:       viewStorageVersion(storage),
		KEK:                  nodes.ViewKEK(f.st, f.members),
	}
	for i, s := range out.Signers {
		// Generated clients reject a cause that the document does not list. Its issue reports this one.
		isUnlisted := func(u api.UnsignedMail) bool { return u.Cause == api.UnsignedDomainDeferred }
		out.Signers[i].Unsigned = slices.DeleteFunc(s.Unsigned, isUnlisted)
	}
	for _, m := range f.members {
		if f.self.Fenced && m.Leader && m.Healthy {
			out.LeaderID = m.ID // a fenced node receives no heartbeats
		}
		node := api.Member{
			ID:              m.ID,
			PeerAddress:     m.Address,
			IsVoter:         m.Voter,
			IsLeader:        m.ID == out.LeaderID,
			ServesDNS:       m.ServingDNS,
			AppliedIndex:    m.AppliedIndex,
			SoftwareVersion: m.Release,
			Healthy:         m.Healthy,
			Joining:         m.Joining,
		}
		published := f.st.PlatformConfig().PublishedNodes()
		node.PublishedAddresses = request.Strings(f.publishedAddresses(m))
		node.WithdrawableAddresses = request.Strings(published.Withdrawable(m.ID))
		node.Withdrawn = published.Find(m.ID).Withdrawn
		if mark, down := f.st.Nodes().MarkedDown(m.ID); down {
			node.MarkedDown = &api.NodeDownMark{Since: request.UnixTime(mark.Since), Reason: mark.Reason}
		}
		out.Nodes = append(out.Nodes, node)
	}
	return request.Reply(out), nil
}

func viewStorageVersion(s cluster.StorageVersionStatus) api.StorageVersion {
	out := api.StorageVersion{
		StorageVersion:    s.StorageVersion.Number,
		Pinned:            s.Pinned,
		MaxSupportedByAll: s.HighestCommon.Number,
		BlockedBy:         s.BlockedReason,
		Nodes:             []api.NodeStorageVersion{},
	}
	if !s.RaiseAt.IsZero() {
		out.AutoRaiseAt = &s.RaiseAt
	}
	for _, n := range s.Nodes {
		node := api.NodeStorageVersion{NodeID: n.ID, MaxSupported: n.MaxSupported, SoftwareVersion: n.Release}
		out.Nodes = append(out.Nodes, node)
	}
	return out
}

// countDomains returns the number of domains with each status and in each state. It reads stored
// counters, and scans no domains.
func countDomains(st state.State) api.DomainCounts {
	out := api.DomainCounts{ByStatus: map[api.DomainStatus]int{}, ByState: map[api.DomainState]int{}}
	for s := range health.NumStatuses {
		out.ByStatus[api.DomainStatus(s.String())] = st.Lists().DomainCountWithStatus(s)
		out.Total += st.Lists().DomainCountWithStatus(s)
	}
	for _, s := range domains.States() {
		out.ByState[api.DomainState(s.String())] = st.Lists().DomainCountInState(s)
	}
	return out
}

func (h *statusHandler) serveReady(w http.ResponseWriter, r *http.Request) {
	codes := []string{}
	note := func(code string, applies bool) {
		if applies {
			codes = append(codes, code)
		}
	}
	c := h.LocalNode.Condition()
	note("diverged", c.Diverged || c.Disowned)
	note("fenced", c.Fenced && !c.Diverged)
	note("catching_up", c.CatchingUp)
	switch traffic := r.URL.Query().Get("traffic"); traffic {
	case "", "dns":
		// A missing KEK does not count, or an outage of its source would withdraw all nodes.
		_, isMarkedDown := h.LocalNode.State().Nodes().MarkedDown(h.NodeID)
		note("marked_down", isMarkedDown)
		note("not_listening", h.dnsIssue() != nil)
	case "api":
		expiry, _ := h.certificate()
		note("no_kek", c.NoKEK || c.NoCertificate)
		note("certificate_expired", !expiry.IsZero() && !expiry.After(h.Now()))
	default:
		const format = "invalid traffic %q: must be dns or api"
		request.InvalidField("traffic", format, request.TruncateInput(traffic)).Write(w)
		return
	}
	h.writeHealth(w, r, codes)
}

func (h *statusHandler) writeHealth(w http.ResponseWriter, r *http.Request, notReadyCodes []string) {
	out := api.Health{Status: "ok", NotReadyCodes: notReadyCodes}
	if request.FromContext(r.Context()).Caller.IsStaff() {
		out.Node = h.NodeID
		out.Version = h.Version
		out.LeaderID = h.LocalNode.Leader()
		out.AppliedIndex = h.LocalNode.State().Index()
	}
	status := http.StatusOK
	if len(notReadyCodes) > 0 {
		out.Status = "not_ready"
		status = http.StatusServiceUnavailable
	}
	request.WriteJSON(w, status, out)
}

// dnsIssue returns why this node does not answer DNS queries, or nil if it does.
func (h *statusHandler) dnsIssue() *cluster.Issue {
	if h.DNSIssue == nil {
		return nil
	}
	return h.DNSIssue()
}

// certificate returns the result of certStatus, or zero values if there is none.
func (h *statusHandler) certificate() (expiry time.Time, err error) {
	if status := h.certStatus.Load(); status != nil {
		return (*status)()
	}
	return time.Time{}, nil
}

// localIssues returns the issues of this node's API and DNS servers.
func (h *statusHandler) localIssues() (list []cluster.Issue) {
	if issue := h.dnsIssue(); issue != nil {
		list = append(list, *issue)
	}
	expiry, err := h.certificate()
	remaining := expiry.Sub(h.Now())
	if err == nil && (expiry.IsZero() || remaining >= expiryWarningPeriod) {
		return list
	}
	message := "the API's TLS certificate " + describeExpiry(expiry, h.Now())
	if err != nil {
		message += fmt.Sprintf(", and its files cannot be loaded (%v)", err)
	}
	return append(list, cluster.Issue{
		Kind:       api.IssueCredentialExpiring,
		Cause:      cluster.CauseAPICertificate,
		Subject:    h.NodeID,
		Message:    message,
		BreaksMail: remaining < cluster.ExpiryPagePeriod,
	})
}
