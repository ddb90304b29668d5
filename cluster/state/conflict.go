package state

import "authd/cluster/state/apply"

// domainConflict returns a rejection for a conflict with the given domains.
func domainConflict(ids []ID, field, format string, args ...any) *apply.Rejection {
	return apply.DomainConflict(idStrings(ids), field, format, args...)
}

// formatFirstIDs formats the first few of ids for a message.
func formatFirstIDs(ids []ID) string { return apply.JoinTruncated(idStrings(ids)) }

func idStrings(ids []ID) (list []string) {
	for _, id := range ids {
		list = append(list, id.String())
	}
	return list
}
