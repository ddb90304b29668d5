package apiserver

import (
	"slices"
	"strings"
	"time"

	"authd/api"
	"authd/cluster"
	"authd/internal/apiserver/request"
	"authd/state"
)

const maxBackupAge = 30 * time.Hour // backups are saved nightly

// hasCustomers reports whether real mail depends on the cluster.
func (f *facts) hasCustomers() bool {
	return f.st.Lists().DomainCountInState(state.DomainVerified) > 0 && !f.st.Settings().VerificationDisabled
}

// onlyNameServerAddresses returns the addresses in the NS records if resolvers have no choice:
// there is no secondary, and at most one address of each family. Otherwise, and in a demo, it
// returns nil. The nodes' own addresses do not help, because they may be behind NAT.
func (f *facts) onlyNameServerAddresses() []string {
	config := f.st.PlatformConfig()
	if len(config.PublicSecondaries()) > 0 || f.st.Settings().VerificationDisabled {
		return nil
	}
	list := config.PublishedAddresses()
	if len(list) > 2 || len(list) == 2 && list[0].Is4() == list[1].Is4() {
		return nil
	}
	return request.Strings(list)
}

// addRedundancy adds missing nodes, name servers and backups.
func (l *issueList) addRedundancy() {
	const addNodes = "Add nodes until there are three: authd node add ADDRESS"
	switch len(l.members) {
	case 1:
		l.add(api.IssueInstallIncomplete, "nodes", "the cluster has only one node. "+
			"If it goes down, receivers cannot verify your customers' mail. "+addNodes)
	case 2:
		l.add(api.IssueInstallIncomplete, "nodes", "the cluster has only two nodes. "+
			"If the voter goes down, DNS keeps working, but no changes can be made. "+addNodes)
	}
	if addresses := l.onlyNameServerAddresses(); len(l.members) > 1 && len(addresses) > 0 {
		const format = "all name servers are at %s. If the node there goes down, receivers cannot verify your " +
			"customers' mail. Give one the public address of another node: authd nameserver set NAME ADDRESS"
		l.add(api.IssueInstallIncomplete, api.SubjectNameServers, format, strings.Join(addresses, " and "))
	}
	l.addUnpublishedNode()

	last := slices.MaxFunc(l.members, func(a, b cluster.MemberStatus) int {
		return a.LastBackupAt.Compare(b.LastBackupAt)
	})
	// Only the node that has saved a backup knows of it.
	mayBeUnknown := slices.ContainsFunc(l.members, func(m cluster.MemberStatus) bool {
		return !hasResponded(m) && !m.Joining && !l.isMarkedDown(m.ID)
	})
	switch kek := l.st.KEKVersion(); {
	case mayBeUnknown:
	case last.LastBackupAt.IsZero() && !l.hasCustomers():
		l.add(api.IssueInstallIncomplete, "backup",
			"no running node has a record of a backup. Save one: authd backup save FILE")
	case last.LastBackupAt.IsZero():
		l.add(api.IssueBackupOverdue, "", "no running node has a record of a backup")
	case l.now.Sub(last.LastBackupAt) >= maxBackupAge:
		day := last.LastBackupAt.UTC().Format(time.DateOnly)
		l.add(api.IssueBackupOverdue, "", "the last backup was saved on %s", day)
	case kek != 0 && last.OldestBackupKEKVersion != kek:
		l.add(api.IssueBackupOverdue, "", "the last backup may need an earlier version of the key-encryption key "+
			"(KEK) than %d", kek).Remedy = remedyBackupKEK
	}
}
