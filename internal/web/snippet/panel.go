package snippet

import (
	"slices"
	"strings"

	"authd/api"
	"authd/internal/i18n"
)

// The setup page and the instructions must show the same records, so both use this file.

// PanelValue returns the value of r as the customer of s must enter it in their DNS control panel.
// A target gets a trailing dot if the panel is known to need one, or if it has already appended the
// customer's zone to the value of another record.
func PanelValue(s *api.Setup, r api.Record) string {
	if r.Type == "TXT" {
		return r.Value
	}
	value := strings.TrimSuffix(r.Value, ".")
	if s.NeedsTrailingDot || s.Domain.HasProblem(api.ProblemValueWithoutTrailingDot) {
		return value + "."
	}
	return value
}

// LacksPolicy reports whether the customer of s has yet to add or repair a DMARC record. A domain that
// never had a policy is ready without one, but its customer must not read that all is done.
func LacksPolicy(s *api.Setup) bool {
	if s.DMARCRecord != nil && s.DMARCRecord.Status != api.RecordFound {
		return true
	}
	return slices.ContainsFunc(s.Domain.Problems, func(p api.DomainProblem) bool {
		return i18n.ReportsMissingPolicy(i18n.MessageCode(p.Code))
	})
}

// HasMailStopped reports whether the customer of s must be told that their mail is not being sent.
// It is false before the domain is first verified, when they expect no mail yet, and while the
// domain only waits for something that ends by itself.
func HasMailStopped(s *api.Setup) bool {
	return s.Domain.VerifiedAt != nil && !s.Domain.CanSend && s.Domain.Status != api.StatusWaiting
}
