package state

import "authd/cluster/state/apply"

// inTheWay is a conflict with other domains.
func domainConflict(ids []ID, field, format string, args ...any) *apply.Rejection {
	return apply.DomainConflict(idStrings(ids), field, format, args...)
}

// idList names domains in a message, the first few of them.
func formatIDs(ids []ID) string { return apply.JoinTruncated(idStrings(ids)) }

func idStrings(ids []ID) (list []string) {
	for _, id := range ids {
		list = append(list, id.String())
	}
	return list
}
