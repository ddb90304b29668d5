package domains

import (
	"fmt"
	"time"

	"authd/api"
	"authd/cluster/state"
	"authd/internal/apiserver/request"
)

// A sendDecision is a result of [state.State.DecideSending] together with its inputs. Its methods
// only describe the result, and use nothing but the replicated state.
type sendDecision struct {
	state.SendDecision
	query state.SendQuery
	st    state.State
	now   time.Time
}

// decideSending answers q.
func decideSending(st state.State, q state.SendQuery, now time.Time) sendDecision {
	return sendDecision{st.DecideSending(q, request.ClusterTime(st, now)), q, st, now}
}

// view converts the decision to its API form.
func (s *sendDecision) view() api.Sending {
	out := api.Sending{
		Action: api.SendAction(s.Action), ReturnPathDomain: nilIfEmpty(s.Route.ReturnPathDomain),
		TrackingDomain: nilIfEmpty(s.Route.TrackingDomain), Problem: s.describeProblem(), Warnings: s.warnings(),
	}
	if s.Route.Signer != nil {
		out.SigningDomain = new(s.Route.Signer.Name.Host())
	}
	return out
}

func nilIfEmpty(s string) *string {
	if s == "" {
		return nil
	}
	return new(s)
}

// warnings returns the problems that do not change the action.
func (s *sendDecision) warnings() []api.Diagnosis {
	list := []api.Diagnosis{}
	for i, d := range [...]*state.Domain{s.Domain, s.Route.Signer} {
		if d == nil || i > 0 && d == s.Domain {
			continue
		}
		if c := viewCompromise(s.st, d, s.now); c != nil {
			list = append(list, c.Diagnosis)
		}
	}
	switch d := s.Domain; {
	case d == nil:
	case !s.st.Settings().RequiresVerification(d):
		list = append(list, api.Diagnosis{
			Code: api.DiagnosisVerificationDisabled, Responsible: api.ResponsibleNone, Remedy: "Use this cluster only for tests.",
			Message: "DNS checks are disabled, so it is unknown whether receivers can verify the mail.",
		})
	case s.Action == state.ActionSend && d.IsVerifiedByImportOnly():
		list = append(list, *notCheckedYetDiagnosis(d))
	}
	if s.AssumesAlignment(s.query.From) && s.st.Settings().RequiresVerification(s.Domain) {
		from := s.query.From.Host()
		list = append(list, *request.Diagnosisf("alignment_not_checked", api.ResponsibleOperator,
			fmt.Sprintf("To have it checked, add the name as its own domain: authd add %s --tenant %s", from, s.query.Tenant),
			"Scheduled DNS checks do not look for a DMARC record of %s, so authd assumes the inherited policy.", from))
	}
	if s.Action == state.ActionDefer && s.FallbackAddress != "" {
		list = append(list, *request.Diagnosisf("fallback_unusable", api.ResponsibleOperator,
			"Make sure that the part before @ has at most 64 characters, and run: authd check "+s.FallbackAddress,
			"The fallback address %s cannot be used either.", s.FallbackAddress))
	}
	return list
}

func notCheckedYetDiagnosis(d *state.Domain) *api.Diagnosis {
	return request.Diagnosisf("dns_not_checked_yet", api.ResponsibleNone, "Wait for the next scheduled DNS check, or check now: authd check --records-only "+d.Name.Host(),
		"%s was imported, and authd has not checked the customer's DNS yet.", d.Name.Host())
}

// SuspendedDiagnosis returns the diagnosis for a suspended tenant. The subject describes its
// domains.
func SuspendedDiagnosis(tenant, subject string) *api.Diagnosis {
	return request.Diagnosisf(string(state.ProblemTenantSuspended), api.ResponsibleOperator, "To lift the suspension, run: authd tenant set --no-suspended "+tenant,
		"Tenant %s is suspended, so applications must reject mail from %s.", tenant, subject)
}

// describeProblem returns the decision's problem with its remedy, or nil if there is none.
func (s *sendDecision) describeProblem() *api.Diagnosis {
	switch s.Problem.Code {
	case "":
		return nil
	case state.ProblemTenantSuspended:
		return SuspendedDiagnosis(s.query.Tenant, s.query.From.Host())
	case state.ProblemNoDomain:
		from := s.query.From.Host()
		return s.problemf(api.ResponsibleOperator, fmt.Sprintf("If the customer controls this domain, add it: authd add %s --tenant %s", from, s.query.Tenant),
			"Tenant %s has no domain that signs for %s.", s.query.Tenant, from)
	}
	return s.describeDomainProblem()
}

// describeDomainProblem describes a problem with the state, the records or the keys of s.Domain.
func (s *sendDecision) describeDomainProblem() *api.Diagnosis {
	d, p := s.Domain, s.Problem
	name := d.Name.Host()
	switch p.Code {
	case state.ProblemDomainDeleting:
		return s.problemf(api.ResponsibleOperator, "To restore it, run: authd domain restore "+name,
			"%s was scheduled for deletion on %s.", name, request.UnixTime(d.DeletingSince).Format(time.RFC3339))
	case state.ProblemNotVerified:
		return s.problemf(api.ResponsibleCustomer, "Add the DNS records that the setup page lists.", "authd has not found the records of %s in the customer's DNS.", name)
	case state.ProblemDNSUnreachable:
		return s.problemf(api.ResponsibleCustomer, "If this lasts more than an hour, contact the DNS provider.", "The name servers of %s do not respond.", d.CustomerZoneApex().Host())
	case state.ProblemStrictAlignment:
		from := s.query.From.Host()
		policy := "the customer's DMARC policy"
		if s.AssumesAlignment(s.query.From) {
			policy = "the inherited DMARC policy, which authd assumes to apply"
		}
		return s.problemf(api.ResponsibleCustomer, fmt.Sprintf("Send from %s, or set up %s as a separate domain.", name, from),
			"Under %s, a signature from %s does not align with mail from %s.", policy, name, from)
	case state.ProblemRecordMissing:
		return s.problemf(api.ResponsibleCustomer, addRecordRemedy(p.Record),
			"Receivers cannot verify the mail, because the record %s is missing or incorrect.", p.Record.Owner.Host())
	case state.ProblemZoneUnresolvable:
		return s.problemf(api.ResponsibleOperator, "For details, run: authd status", "The key of %s is in a platform zone that receivers cannot resolve.", name)
	case state.ProblemOldAnswerCached:
		return s.problemf(api.ResponsibleNone, "Wait for the caches to expire.", "Resolvers may still have cached an earlier answer for the key of %s.", name)
	}
	return s.problemf(api.ResponsibleNone, "Wait. If this persists, run: authd check "+name, "%s has no active key yet.", name)
}

// problemf returns a diagnosis with the code and the expected end of the decision's problem.
func (s *sendDecision) problemf(responsible api.ResponsibleParty, remedy, format string, args ...any) *api.Diagnosis {
	out := request.Diagnosisf(string(s.Problem.Code), responsible, remedy, format, args...)
	out.ExpectedEndAt = request.UnixTimeOrNil(s.Problem.Until)
	return out
}

// addRecordRemedy returns the instruction to the customer to add r.
func addRecordRemedy(r state.CustomerRecord) string {
	return fmt.Sprintf("Add a %s record with the name %s and the value %s", r.Type, r.Owner.Host(), r.Value)
}
