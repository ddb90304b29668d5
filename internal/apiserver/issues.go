package apiserver

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"authd/api"
	"authd/api/english"
	"authd/cluster"
	"authd/internal/apiserver/request"
	"authd/internal/i18n"
	"authd/state"
)

// nodeKinds lists the kinds of issue that concern one machine. If several apply to a node, they are
// merged into one issue, which has the kind that comes first here.
var nodeKinds = []api.IssueKind{
	api.IssueNodeDown, api.IssueNodeDiverged, api.IssueDiskFailing, api.IssueKEKUnavailable,
	api.IssueNodeFenced, api.IssueConfigNotApplied, api.IssueNodeNotServing,
}

const (
	// maxCountedDomains limits a scan, because every scrape of the metrics lists the issues.
	maxCountedDomains = 1000
	// maxDetails limits the names in a message, and the messages in an issue.
	maxDetails = 3
)

// facts holds everything that a node has gathered in order to work out the cluster's issues.
type facts struct {
	st      state.State
	now     time.Time
	self    cluster.MemberStatus // also if it is not a member
	members []cluster.MemberStatus
	signers []api.Signer
}

// listIssues returns one issue for each cause, the most severe first. It does no I/O.
func listIssues(f facts) []api.Issue {
	l := issueList{facts: f}
	l.addNodeReports()
	l.addUnreachableNodes()
	explainsStall := l.has(api.IssueNoLeader, api.IssueNodeDown, api.IssueNodeDiverged, api.IssueNodeFenced,
		api.IssueNodeNotServing, api.IssueSecondaryBehind)
	l.remove(func(i *api.Issue) bool {
		isExplained := explainsStall && i.Subject != api.SubjectKeyBacklog
		return i.Kind == api.IssueRotationStalled && (isExplained || slices.ContainsFunc(f.members, lacksKEK))
	})
	l.pageForNodes()
	// A node with outdated data would report what the operator has already fixed.
	if len(f.members) > 0 && (!f.self.IsDetached() || len(f.members) == 1) {
		l.addMarkedDownNodes()
		l.explainWithdrawals()
		l.addStolenKeyCopies()
		l.addCompromisedKeys()
		l.addTokens()
		l.addSigners()
		l.addUnsignedMail()
		l.addPools()
		l.addFailingDomains()
		l.addWebhooks()
		l.addRedundancy()
	}
	return l.merge()
}

// An issueList collects the faults that the facts show, each as a preliminary issue. Several may
// have the same cause, and [issueList.merge] joins those.
type issueList struct {
	facts
	found []*api.Issue
}

// add records an issue about subject, with the usual remedy for its kind. The issue is not
// critical, so it pages nobody. add returns it, so that the caller can change its severity or
// remedy.
func (l *issueList) add(kind api.IssueKind, subject, format string, args ...any) *api.Issue {
	i := &api.Issue{Kind: kind, Subject: subject, Severity: api.IssueWarning, Remedy: usualRemedies[kind]}
	i.Message = i18n.ToSentence(fmt.Sprintf(format, args...))
	if kind == api.IssueInstallIncomplete {
		i.Severity = api.IssueInfo
	}
	if kind == api.IssueNodeDown && l.st.Settings().VerificationDisabled {
		i.Remedy = remedyDemoNodeDown
	}
	l.found = append(l.found, i)
	return i
}

func pageIf(i *api.Issue, breaksMail bool) {
	if breaksMail {
		i.Severity = api.IssueCritical
	}
}

func (l *issueList) remove(match func(*api.Issue) bool) { l.found = slices.DeleteFunc(l.found, match) }

func (l *issueList) has(kinds ...api.IssueKind) bool {
	return slices.ContainsFunc(l.found, func(i *api.Issue) bool { return slices.Contains(kinds, i.Kind) })
}

func (l *issueList) hasAbout(subject string, kinds ...api.IssueKind) bool {
	return slices.ContainsFunc(l.found, func(i *api.Issue) bool {
		return i.Subject == subject && slices.Contains(kinds, i.Kind)
	})
}

// merge returns the collected issues, after joining those that have the same cause. A joined issue
// is critical if any of its parts is.
func (l *issueList) merge() []api.Issue {
	type cause struct {
		kind    api.IssueKind
		subject string
	}
	// The first finding of each cause names the issue.
	slices.SortStableFunc(l.found, func(a, b *api.Issue) int {
		rank := slices.Index(nodeKinds, a.Kind) - slices.Index(nodeKinds, b.Kind)
		return cmp.Or(cmp.Compare(a.Subject, b.Subject), rank)
	})
	byCause := make(map[cause][]*api.Issue)
	for _, i := range l.found {
		c := cause{i.Kind, i.Subject}
		switch {
		case i.Kind == api.IssueNodeDown && l.has(api.IssueNoLeader):
			c = cause{kind: api.IssueNoLeader}
		case slices.Contains(nodeKinds, i.Kind):
			c.kind = nodeKinds[0]
		case i.Kind == api.IssueClockWrong && l.hasAbout("", i.Kind):
			c.subject = ""
		}
		byCause[c] = append(byCause[c], i)
	}

	list := []api.Issue{}
	for _, findings := range byCause {
		issue := *findings[0]
		var messages, remedies []string
		for _, i := range findings {
			pages := i.Severity == api.IssueCritical
			pageIf(&issue, pages)
			if (pages || len(messages) < maxDetails) && !slices.Contains(messages, i.Message) {
				messages = append(messages, i.Message)
			}
			// Findings of other kinds are usually consequences. If not, they get their turn later.
			if i.Kind == issue.Kind && i.Subject == issue.Subject && !slices.Contains(remedies, i.Remedy) {
				remedies = append(remedies, i.Remedy)
			}
		}
		issue.Message = strings.Join(messages, " ") + l.stolenKeyAdvice(issue.Kind)
		// A node with a newer release may report an unknown kind.
		remedy := cmp.Or(strings.Join(remedies, ". "), "Upgrade all nodes")
		remedy = strings.ReplaceAll(remedy, "SUBJECT", issue.Subject)
		issue.Remedy = fmt.Sprintf("%s. See docs/how-to/runbook.md#%s.", remedy, issue.Kind)
		list = append(list, issue)
	}
	order := []api.IssueSeverity{api.IssueCritical, api.IssueWarning, api.IssueInfo}
	slices.SortFunc(list, func(a, b api.Issue) int {
		rank := slices.Index(order, a.Severity) - slices.Index(order, b.Severity)
		return cmp.Or(rank, cmp.Compare(a.Kind, b.Kind), cmp.Compare(a.Subject, b.Subject))
	})
	return list
}

func (l *issueList) addWebhooks() {
	for _, hook := range l.st.Accounts().Webhooks() {
		if hook.FailingSince != 0 {
			i := l.add(api.IssueWebhookFailing, hook.ID, "events are not reaching %s", hook.DisplayURL())
			i.Since = request.UnixTimeOrNil(hook.FailingSince)
		}
	}
}

// countWithNames formats a count with the first names, as in "12 domains (a.test, b.test, …)".
func countWithNames(noun string, names []string) string {
	n := len(names)
	shown := strings.Join(names[:min(n, maxDetails)], ", ")
	if n > maxDetails {
		shown += ", …"
	}
	return english.Count(n, noun) + " (" + shown + ")"
}
