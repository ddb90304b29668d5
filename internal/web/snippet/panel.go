package snippet

import (
	"slices"
	"strings"

	"authd/api"
	"authd/internal/i18n"
)

// The setup page and the instructions must show the same records, so both use this file.

// PanelValue returns the value of r as the customer of s must enter it in their DNS control panel.
// A panel that has appended the zone to one name needs a trailing dot in all of them.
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

// HasMailStopped reports whether the customer of s must be told that no mail is sent. They expect none
// before their records are first found, and a delay ends by itself.
func HasMailStopped(s *api.Setup) bool {
	return s.Domain.VerifiedAt != nil && !s.Domain.CanSend && s.Domain.Status != api.StatusWaiting
}
