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
func Moment(seconds int64) time.Time { return time.Unix(seconds, 0).UTC() }

// MomentOrNil is a moment that need not have come: nil for 0.
func MomentOrNil(seconds int64) *time.Time {
	if seconds == 0 {
		return nil
	}
	t := Moment(seconds)
	return &t
}

// TimeOf is the time by which a machine decides what is due.
func TimeOf(m state.Machine, now time.Time) int64 { return max(now.Unix(), m.Time()) }

// Labels shows no labels as {}, never null.
func Labels(m map[string]string) map[string]string {
	if m == nil {
		return map[string]string{}
	}
	return m
}

// Texts writes all items of a list, which is never null.
func Texts[T fmt.Stringer](all []T) []string {
	list := []string{}
	for _, one := range all {
		list = append(list, one.String())
	}
	return list
}

// Merged is two lists as one, in order and each item once.
func Merged(a, b []string) []string {
	all := append(append([]string{}, a...), b...)
	slices.Sort(all)
	return slices.Compact(all)
}

// Counted is a number with its noun; the plural where it is not just an s.
func Counted(n uint32, one string, many ...string) string {
	if n == 1 {
		return "1 " + one
	}
	if len(many) > 0 {
		return fmt.Sprintf("%d %s", n, many[0])
	}
	return fmt.Sprintf("%d %ss", n, one)
}

// Event shows an event. A tenant doesn't learn from which address somebody else worked.
func Event(m state.Machine, who Identity, e *audit.Event) api.Event {
	out := api.Event(*e)
	if who.Tenant == "" {
		return out
	}
	if actor, ok := m.Accounts().Token(e.Actor); !ok || string(actor.Scope) != TenantScope+who.Tenant {
		out.Source = ""
	}
	return out
}

// Settings shows the settings of the cluster.
func Settings(s state.Settings) api.Settings {
	out := api.Settings{VerificationOff: s.VerificationOff, Brand: s.Brand, RewriteBelow: s.RewriteBelow.Host()}
	if s.HiddenNodes {
		out.HiddenNodes = &s.HiddenNodes
	}
	if s.Reports != "" {
		out.Reports = new(s.Reports.Host())
	}
	if s.ACME != "" {
		out.ACME = &s.ACME
	}
	return out
}

// Cause says what is wrong, who must do something about it, and what.
func Cause(code, who, do, message string, about ...any) *api.Cause {
	return &api.Cause{Code: code, Message: fmt.Sprintf(message, about...), Who: who, Do: do}
}
