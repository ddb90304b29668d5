package domains

import (
	"context"
	"iter"
	"strconv"
	"strings"
	"time"

	"authd/api"
	"authd/cluster/state"
	"authd/internal/apiserver/request"
	"authd/zone"
)

// listDomainsInput holds the query parameters of GET /v1/domains.
type listDomainsInput struct {
	request.PageParams
	Tenant string          `query:"tenant" maxLength:"63"`
	Pool   string          `query:"pool" maxLength:"63"`
	State  api.DomainState `query:"state" enum:"pending,verified,degraded,lost,deleting"`

	Incomplete     bool      `query:"missing_future_key_record" doc:"Return only verified domains whose DNS lacks a record that an upcoming key requires."`
	Misconfigured  bool      `query:"misconfigured" doc:"Return only pending domains with a misconfiguration that the customer must correct, such as a record with the wrong name."`
	Pasted         bool      `query:"pasted_key" doc:"Return only verified domains whose next key cannot be activated, because the customer published the current key as a TXT record and has no record for the next key."`
	NeedsAttention bool      `query:"needs_attention" doc:"Return only domains that need attention, most severe first: lost and degraded domains, verified domains with a problem in a key's record or the customer's name servers, and misconfigured pending domains."`
	DNSChecks      bool      `query:"include_dns_checks" doc:"Include the result of each domain's last DNS check (dns_check, dns_warnings and the advice for each record) and how its mail is sent (sending and compromised)."`
	Compromised    bool      `query:"compromised" doc:"Return only domains with a compromised key whose signatures still verify."`
	MailFailing    bool      `query:"dkim_failing" doc:"Return only domains whose mail, according to DMARC reports, fails at a receiver where it used to pass."`
	WaitingBefore  time.Time `query:"pending_before" doc:"Return only pending domains that were already waiting for the customer's records at this time, and that expire if the records are not published."`

	Query string `query:"q" maxLength:"1024" example:"initech" doc:"Search by name prefix (initech, send.initech), parent domain or ID. For an email address or a URL, its domain name is used. If no domain has that name, domains at its parent names match. Returns at most the 20 best matches, without a cursor."`

	dnsSuspects dnsSuspectIDs
	now         int64 // in Unix seconds
}

// matches reports whether d passes the filters.
func (in *listDomainsInput) matches(req *request.Request, d *state.Domain) bool {
	return (!in.NeedsAttention || in.dnsSuspects.needsAttention(req.State, d)) && (in.Tenant == "" || in.Tenant == d.Tenant) &&
		(in.Pool == "" || in.Pool == d.Pool) && (in.State == "" || in.State == api.DomainState(d.State.String())) &&
		(!in.Incomplete || d.HealthGroup() == state.GroupMissingKeyRecord) && (!in.Misconfigured || d.HealthGroup() == state.GroupMisconfigured) && (!in.MailFailing || hasFailingMail(req.State, d)) &&
		(!in.Pasted || d.HealthGroup() == state.GroupMissingTXTKey && len(d.RecordsNeededForNextKey(d.Ring())) > 0) &&
		(!in.Compromised || len(req.State.CompromisedKeyExposures(d, in.now)) > 0) &&
		(in.WaitingBefore.IsZero() || wasAwaitingRecordsAt(d, in.WaitingBefore.Unix()))
}

func hasFailingMail(st state.State, d *state.Domain) bool {
	_, _, fails := st.KeyWithFailingMail(d)
	return fails
}

// wantsOnlyPending reports whether the filters match only pending domains.
func (in *listDomainsInput) wantsOnlyPending() bool {
	return in.State == api.DomainPending || in.State == "" && !in.WaitingBefore.IsZero()
}

// wasAwaitingRecordsAt reports whether d is a pending domain that was already waiting for its
// records at the given Unix time, and that expires if the customer does not add them.
func wasAwaitingRecordsAt(d *state.Domain, at int64) bool {
	return d.State == state.DomainPending && d.DeleteAt != 0 && d.AwaitingRecordsSince() < at
}

func (h *API) listDomains(ctx context.Context, in *listDomainsInput) (*struct{ Body api.DomainList }, error) {
	req := request.FromContext(ctx)
	after, err := in.LastSeenID()
	if err != nil {
		return nil, err
	}
	in.now = request.ClusterTime(req.State, h.now())
	if in.NeedsAttention {
		in.dnsSuspects = h.dnsChecker.fetchDNSSuspectIDs(ctx)
	}
	var out api.DomainList
	if in.Query != "" {
		out, err = h.searchDomains(ctx, in)
	} else {
		out, err = h.collectPage(ctx, in, after)
	}
	if err == nil && in.DNSChecks {
		h.mailAdvisor.addSendingToAll(ctx, req.State, out.Items)
	}
	return &struct{ Body api.DomainList }{out}, err
}

// collectPage returns one page of the domains that match the filters. It skips the position after,
// which ended the previous page.
func (h *API) collectPage(ctx context.Context, in *listDomainsInput, after string) (out api.DomainList, err error) {
	req := request.FromContext(ctx)
	domains, err := candidateDomainsAfter(req, in, after)
	if err != nil {
		return out, err
	}
	release, err := h.Acquire(ctx)
	if err != nil {
		return out, err
	}
	defer release()
	out = api.DomainList{Items: []api.Domain{}}
	last, scanned := after, 0
	for position, d := range domains {
		if position == after {
			continue
		}
		if len(out.Items) == in.Limit || scanned == request.MaxScanPerPage {
			out.NextCursor = request.CursorAfter(last)
			break
		}
		last, scanned = position, scanned+1
		if in.matches(req, d) {
			out.Items = append(out.Items, ViewDomain(req.State, d))
		}
	}
	return out, nil
}

// candidateDomainsAfter returns an iterator over the smallest index that contains all matching
// domains. It yields each domain with its position, which consists of its ID and name, or of the
// time since which it has waited and its ID. Iteration starts at the position after, or at the
// beginning if that is empty.
func candidateDomainsAfter(req *request.Request, in *listDomainsInput, after string) (iter.Seq2[string, *state.Domain], error) {
	st := req.State
	first, second, _ := strings.Cut(after, " ")
	if in.NeedsAttention && in.Tenant == "" {
		return in.dnsSuspects.attentionDomainsAfter(st, after)
	}
	since, sinceErr := strconv.ParseInt(first, 10, 64)
	if in.wantsOnlyPending() && in.Tenant == "" && !in.Misconfigured && !in.MailFailing && (after == "" || sinceErr == nil) {
		id, err := state.ParseID(second)
		if after != "" && err != nil {
			return nil, invalidCursorError(after)
		}
		return longestWaitingFirst(st, state.DomainAwaitingRecords{Domain: id, Since: since}, in.WaitingBefore), nil
	}
	var start state.ID
	var name zone.Name
	if after != "" {
		var idErr, nameErr error
		start, idErr = state.ParseID(first)
		name, nameErr = zone.ParseHost(second)
		if idErr != nil || nameErr != nil {
			return nil, invalidCursorError(after)
		}
	}
	return func(yield func(string, *state.Domain) bool) {
		for d := range scanNarrowestIndex(st, in, start, name) {
			if !yield(d.ID.String()+" "+d.Name.Host(), d) {
				return
			}
		}
	}, nil
}

func invalidCursorError(after string) error {
	return request.InvalidField("cursor", "cursor %q is not valid for this list: use the value of next from the previous page", request.TruncateInput(request.CursorAfter(after)))
}

// longestWaitingFirst returns an iterator over the domains that wait for their records, longest
// wait first. If before is not zero, it stops at the domains that began to wait at that time or
// later.
func longestWaitingFirst(st state.State, from state.DomainAwaitingRecords, before time.Time) iter.Seq2[string, *state.Domain] {
	return func(yield func(string, *state.Domain) bool) {
		for w := range st.DomainsAwaitingRecords(from) {
			if !before.IsZero() && w.Since >= before.Unix() {
				return
			}
			if d, ok := st.Domain(w.Domain); ok && !yield(strconv.FormatInt(w.Since, 10)+" "+w.Domain.String(), d) {
				return
			}
		}
	}
}

// scanNarrowestIndex returns an iterator over the most selective index for the filters, beginning
// at the domain with the given ID and name.
func scanNarrowestIndex(st state.State, in *listDomainsInput, start state.ID, name zone.Name) iter.Seq[*state.Domain] {
	switch {
	case in.Tenant != "":
		return st.DomainsOfTenant(in.Tenant, start)
	case in.MailFailing:
		return st.DomainsWithFailingMail(start)
	case in.Incomplete:
		return st.DomainsInGroup(state.GroupMissingKeyRecord, start)
	case in.Misconfigured:
		return st.DomainsInGroup(state.GroupMisconfigured, start)
	case in.Pasted:
		return st.DomainsInGroup(state.GroupMissingTXTKey, start)
	case in.wantsOnlyPending():
		return st.DomainsInGroup(state.GroupPending, start)
	}
	switch in.State {
	case api.DomainDegraded:
		return st.DomainsInGroup(state.GroupDegraded, start)
	case api.DomainRecordsLost:
		return st.DomainsInGroup(state.GroupLost, start)
	case api.DomainDeleting:
		return st.DomainsInGroup(state.GroupDeleting, start)
	}
	return st.DomainsSortedByName(name, start)
}
