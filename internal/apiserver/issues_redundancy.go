package apiserver

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"time"

	"authd/api"
	"authd/cluster"
	"authd/internal/apiserver/request"
	"authd/state"
	"authd/state/accounts"
)

const maxBackupAge = 30 * time.Hour // backups are saved nightly

// hasCustomers reports whether real mail depends on the cluster.
func (f *facts) hasCustomers() bool {
	return f.st.Lists().DomainCountInState(state.DomainVerified) > 0 && !f.st.Settings().VerificationDisabled
}

// onlyNameServerAddresses returns the name servers' addresses if they are a single point of
// failure: there is no secondary, and at most one address each for IPv4 and IPv6. Otherwise, and in
// a demo, it returns nil. It does not judge by the nodes' own addresses, because the nodes may be
// behind NAT.
func (f *facts) onlyNameServerAddresses() []string {
	config := f.st.PlatformConfig()
	if len(config.PublicSecondaries()) > 0 || f.st.Settings().VerificationDisabled {
		return nil
	}
	list := config.PublishedAddresses()
	hasTwoOfOneFamily := len(list) == 2 && list[0].Is4() == list[1].Is4()
	if len(list) > 2 || hasTwoOfOneFamily {
		return nil
	}
	return request.Strings(list)
}

// addRedundancy adds issues if the cluster has too few nodes or name servers, or lacks a backup.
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
	l.addFailingBackupJobs(mayBeUnknown)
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

// addFailingBackupJobs adds an issue for each backup job that is overdue, or whose last attempt to
// copy a backup elsewhere has failed or hangs. Each job matters, because its backups may be the
// only ones that leave the nodes. mayBeUnknown says that a node which has not responded may know of
// a later success. No job then counts as overdue.
func (l *issueList) addFailingBackupJobs(mayBeUnknown bool) {
	jobs := map[string]cluster.BackupJob{}
	for _, m := range l.members {
		for id, seen := range m.BackupJobs {
			job := jobs[id]
			job.CopyStartedAt = max(job.CopyStartedAt, seen.CopyStartedAt)
			job.CopyFailedAt = max(job.CopyFailedAt, seen.CopyFailedAt)
			if seen.SucceededAt < l.now.Add(maxBackupAge).UnixNano() { // a later time comes from a wrong clock
				job.SucceededAt = max(job.SucceededAt, seen.SucceededAt)
				job.CopiedAt = max(job.CopiedAt, seen.CopiedAt)
			}
			jobs[id] = job
		}
	}
	for _, id := range slices.Sorted(maps.Keys(jobs)) {
		job := jobs[id]
		failedAt := job.CopyFailedAt
		if l.now.Sub(time.Unix(0, job.CopyStartedAt)) >= maxBackupAge {
			failedAt = max(failedAt, job.CopyStartedAt)
		}
		token, hasToken := l.st.Accounts().Token(id)
		if failedAt == 0 || failedAt < job.SucceededAt {
			// Other roles are a person's, who need not save one every night.
			isJob := hasToken && token.Role == accounts.RoleBackup && !token.IsExpired(l.st.Time())
			// Once a job has copied a backup elsewhere, one without a copy is no success.
			savedAt := time.Unix(0, cmp.Or(job.CopiedAt, job.SucceededAt)).UTC()
			if isJob && job.SucceededAt != 0 && l.now.Sub(savedAt) >= maxBackupAge && !mayBeUnknown {
				l.add(api.IssueBackupOverdue, id, "the last complete backup of token %s was on %s",
					id, savedAt.Format(time.DateOnly)).Remedy = remedyBackupCopy
			}
			continue
		}
		const format = "the backup that %s saved on %s was not copied elsewhere"
		day := time.Unix(0, failedAt).UTC().Format(time.DateOnly)
		if hasToken {
			l.add(api.IssueBackupOverdue, id, format, "token "+id, day).Remedy = remedyBackupCopy
		} else if slices.ContainsFunc(l.members, func(m cluster.MemberStatus) bool { return m.ID == id }) {
			l.add(api.IssueBackupOverdue, id, format, "root on "+id, day).Remedy = remedyLocalBackupCopy
		}
	}
}
