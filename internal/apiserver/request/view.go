package request

import (
	"fmt"
	"slices"
	"time"

	"authd/api"
	"authd/cluster/state"
	"authd/cluster/state/audit"
)

// This file has what all subjects show alike.

// Moment is a time of the machine as the API shows it: RFC 3339, UTC.
func UnixTime(seconds int64) time.Time { return time.Unix(seconds, 0).UTC() }

// MomentOrNil is a moment that need not have come: nil for 0.
func UnixTimeOrNil(seconds int64) *time.Time {
	if seconds == 0 {
		return nil
	}
	t := UnixTime(seconds)
	return &t
}

// TimeOf is the time by which a machine decides what is due.
func ClusterTime(st state.State, now time.Time) int64 { return max(now.Unix(), st.Time()) }

// Labels shows no labels as {}, never null.
func NonNilLabels(m map[string]string) map[string]string {
	if m == nil {
		return map[string]string{}
	}
	return m
}

// Texts writes all items of a list, which is never null.
func Strings[T fmt.Stringer](items []T) []string {
	list := []string{}
	for _, item := range items {
		list = append(list, item.String())
	}
	return list
}

// Merged is two lists as one, in order and each item once.
func SortedUnion(a, b []string) []string {
	union := append(append([]string{}, a...), b...)
	slices.Sort(union)
	return slices.Compact(union)
}

// Counted is a number with its noun; the plural where it is not just an s.
func Pluralize(n uint32, singular string, plural ...string) string {
	if n == 1 {
		return "1 " + singular
	}
	if len(plural) > 0 {
		return fmt.Sprintf("%d %s", n, plural[0])
	}
	return fmt.Sprintf("%d %ss", n, singular)
}

// Event shows an event. A tenant doesn't learn from which address somebody else worked.
func ViewEvent(st state.State, caller Identity, e *audit.Event) api.Event {
	out := api.Event(*e)
	if caller.Tenant == "" {
		return out
	}
	if actor, ok := st.Accounts().Token(e.Actor); !ok || string(actor.Scope) != TenantScopePrefix+caller.Tenant {
		out.Source = ""
	}
	return out
}

// Settings shows the settings of the cluster.
func ViewSettings(s state.Settings) api.Settings {
	out := api.Settings{VerificationDisabled: s.VerificationDisabled, Brand: s.Brand, FallbackDomain: s.FallbackParent.Host()}
	if s.HiddenNodes {
		out.HiddenNodes = &s.HiddenNodes
	}
	if s.DMARCReportHost != "" {
		out.DMARCReportHost = new(s.DMARCReportHost.Host())
	}
	if s.ACMEDirectoryURL != "" {
		out.ACMEDirectory = &s.ACMEDirectoryURL
	}
	return out
}

// Cause says what is wrong, who must do something about it, and what.
func Diagnosisf(code, responsible, remedy, format string, args ...any) *api.Diagnosis {
	return &api.Diagnosis{Code: code, Message: fmt.Sprintf(format, args...), Responsible: responsible, Remedy: remedy}
}
