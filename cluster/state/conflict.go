package state

import "authd/cluster/state/apply"

// domainConflict returns a rejection for a conflict with the domain id.
func domainConflict(id ID, field, format string, args ...any) *apply.Rejection {
	return apply.DomainConflict([]string{id.String()}, field, format, args...)
}

func idStrings(ids []ID) (list []string) {
	for _, id := range ids {
		list = append(list, id.String())
	}
	return list
}
