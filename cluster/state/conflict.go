package state

import "authd/cluster/state/apply"

// inTheWay is a conflict with other domains.
func inTheWay(ids []ID, field, format string, args ...any) *apply.Rejection {
	return apply.DomainConflict(texts(ids), field, format, args...)
}

// idList names domains in a message, the first few of them.
func idList(ids []ID) string { return apply.JoinTruncated(texts(ids)) }

func texts(ids []ID) (list []string) {
	for _, id := range ids {
		list = append(list, id.String())
	}
	return list
}
