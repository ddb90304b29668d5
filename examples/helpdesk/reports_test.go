package main

import (
	"encoding/base64"
	"fmt"
	"net/http/httptest"
	"strings"
	"testing"
	"time"
)

// The verdicts that the helpdesk may receive, and what they must count as. The statuses are all
// subjects and details of RFC 3463, and later ones that are common or resemble a dead address.
const (
	deadStatuses  = "1.1 1.2 1.3 1.6 1.10 2.1 4.4"
	otherStatuses = "0.0 1.0 1.4 1.5 1.7 1.8 2.0 2.2 2.3 2.4 3.0 3.1 3.2 3.3 3.4 3.5 " +
		"4.0 4.1 4.2 4.3 4.5 4.6 4.7 5.0 5.1 5.2 5.3 5.4 5.5 6.0 6.1 6.2 6.3 6.4 6.5 " +
		"7.0 7.1 7.2 7.3 7.4 7.5 7.6 7.7 7.23 7.26 7.27 1.11 1.100 2.122 4.41"
)

func bounceOf(action, status string) string {
	return strings.NewReplacer("Action: failed", "Action: "+action, "5.1.1", status).Replace(bounceReport)
}

// checkReport delivers a report about a new message to mailbox, or else to its return path. In the
// report, TOKEN stands for the token. It checks the counts, the suppression and the operator's mail.
func checkReport(t *testing.T, name, mailbox, report string, want reportKind, wantKept bool) {
	t.Run(name, func(t *testing.T) {
		runFixture(t, func(f *fixture) {
			m := f.send("a@a.example", 1)[0]
			if mailbox == "" {
				mailbox = m.returnPath
			}
			report = strings.NewReplacer("TOKEN", m.Get(tokenHeader), "\n", "\r\n").Replace(report)
			f.report(mailbox, report)
			count := map[reportKind]int{want: 1}
			f.wantPage(f.account,
				fmt.Sprint("Bounces: ", count[bounce]), fmt.Sprint("Complaints: ", count[complaint]))
			if want == "" {
				f.send("a@a.example", 1)
			} else {
				f.post(f.account, 422, "to", "a@a.example", "subject", "Hello")
			}
			if isKept := strings.Contains(f.operatorPage(), "<details>"); isKept != wantKept {
				f.Errorf("the operator got the mail = %t, want %t", isKept, wantKept)
			}
		})
	})
}

func (f *fixture) operatorPage() string {
	return f.serve(httptest.NewRequest("GET", f.h.link("operator", "platform"), nil), 200).Body.String()
}

func TestVerdicts(t *testing.T) {
	for s := range strings.FieldsSeq(deadStatuses) {
		checkReport(t, "5."+s, "", bounceOf("failed", "5."+s), bounce, false)
		checkReport(t, "4."+s, "", bounceOf("failed", "4."+s), "", false)
		checkReport(t, "2."+s, "", bounceOf("delivered", "2."+s), "", false)
	}
	for s := range strings.FieldsSeq(otherStatuses) {
		checkReport(t, "5."+s, "", bounceOf("failed", "5."+s), "", false)
	}
	for action := range strings.FieldsSeq("delayed delivered relayed expanded") {
		checkReport(t, action, "", bounceOf(action, "5.1.1"), "", false)
	}
	for feedback, want := range map[string]reportKind{
		"abuse": complaint, "fraud": complaint, "virus": complaint, "other": "", "not-spam": "", "auth-failure": "",
	} {
		report := strings.Replace(complaintReport("TOKEN"), "abuse", feedback, 1)
		checkReport(t, feedback, "complaints@a.example", report, want, false)
	}
}

func TestDamagedReports(t *testing.T) {
	const returned = "Content-Type: text/rfc822-headers\n"
	withToken := strings.Replace(bounceReport, returned+"\n", returned+"\n"+tokenHeader+": TOKEN", 1)
	for _, tt := range []struct {
		name, old, new string
		isReadable     bool
	}{
		{"no last boundary", "--part--\n", "", true},
		{"wrong last boundary", "--part--", "--other--", true},
		{"text after last boundary", "--part--", "--part--junk", true},
		{"no boundary after verdict", "--part\n" + returned, "", true},
		{"malformed header of returned part", returned, "no colon\n", true},
		{"wrong type of returned part", returned, "Content-Type: text/plain; charset=unknown\n", true},
		{"bad base64 in returned part", returned, returned + "Content-Transfer-Encoding: base64\n", true},
		{"bad base64 in explanation", "--part\n\n", "--part\nContent-Transfer-Encoding: base64\n\n", true},
		{"unknown encoding", "--part\n\n", "--part\nContent-Transfer-Encoding: unknown\n\n", true},
		{"malformed returned header", "TOKEN", "TOKEN\nno colon\x00\xff", true},
		{"huge returned message", "TOKEN", "TOKEN\n\n" + strings.Repeat("x", maxReadSize), true},
		{"malformed field after verdict", "\n--part\n" + returned, "\nno colon\n--part\n" + returned, true},
		{"wrong outer type", "multipart/report", "multipart/mixed", true},

		{"one group of fields", "\n\nFinal-Recipient", "\nFinal-Recipient", true},
		{"extra empty lines", "\nAction", "\n\n\nAction", true},
		{"no recipient", "Final-Recipient", "Other", true},
		{"case, folding and comment", "failed\nStatus: 5.1.1", "FAILED\nstatus:\n 5.1.1 (unknown)", true},
		{"internationalized", "message/delivery", "message/global-delivery", true},
		{"upper case", "Feedback-Type: abuse", "FEEDBACK-TYPE:Abuse", true},

		{"plain text", "multipart/report", "text/plain", false},
		{"wrong boundary", "boundary=part", "boundary=other", false},
		{"malformed outer header", "Content-Type: multipart", "no colon\nContent-Type: multipart", false},
		{"verdict in a text part", "Content-Type: message/", "Content-Type: text/", false},
		{"no action", "Action", "Other", false},
		{"no status", "Status: ", "Other: ", false},
		{"no feedback type", "Feedback-Type", "Other", false},
	} {
		if !strings.Contains(withToken+complaintReport("TOKEN"), tt.old) {
			t.Errorf("%s: no report contains %q", tt.name, tt.old)
		}
		check := func(mailbox, report string, want reportKind) {
			if !tt.isReadable {
				want = ""
			}
			if damaged := strings.Replace(report, tt.old, tt.new, 1); damaged != report {
				checkReport(t, tt.name, mailbox, damaged, want, !tt.isReadable)
			}
		}
		check("", withToken, bounce)
		check("complaints@a.example", complaintReport("TOKEN"), complaint)
	}
	quoting := strings.Replace(bounceOf("failed", "5.7.1"), "--part--", "Status: 5.1.1\n"+bounceReport, 1)
	checkReport(t, "verdict in returned message", "", quoting, "", false)
	// A feedback loop repeats the subject, which the customer wrote.
	planted := "Subject: FW: =?utf-8?q?=0A" + tokenHeader + ":_false?=\n" + complaintReport("TOKEN")
	checkReport(t, "token in subject", "complaints@a.example", planted, complaint, false)
	checkReport(t, "complaint without token", "complaints@a.example", complaintReport("redacted"), "", true)
}

func TestVerdictSurvivesEveryTruncation(t *testing.T) {
	for last, report := range map[string]string{"5.1.1": bounceReport, "abuse": complaintReport("token")} {
		for n := range len(report) {
			verdict, _ := parseMail(report[:n])
			if got, want := classify(verdict) != "", strings.Contains(report[:n], last); got != want {
				t.Errorf("%q counts = %t, want %t", report[:n], got, want)
			}
		}
	}
}

func TestOtherMailReachesOperator(t *testing.T) {
	runFixture(t, func(f *fixture) {
		returnPath := f.send("a@a.example", 1)[0].returnPath
		mailboxes := []string{"Postmaster", "postmaster@a.example", "abuse@a.example", "complaints@a.example", returnPath}
		for i, to := range mailboxes {
			for j, format := range []string{
				"%s",
				"Content-Type: multipart/mixed; boundary=a\n\n--a\n%s\n--a--\n",
				"Content-Type: multipart/mixed; boundary=a\n\n--a\n" +
					"Content-Type: multipart/alternative; boundary=b\n\n--b\n%s\n--b--\n--a--\n",
			} {
				code := base64.StdEncoding.EncodeToString(fmt.Appendf(nil, "<code %d %d>", i, j))
				f.report(to, fmt.Sprintf(format, "Content-Transfer-Encoding: base64\n\n"+code))
				f.wantPage(f.h.link("operator", "platform"), fmt.Sprintf("&lt;code %d %d&gt;", i, j))
			}
		}
		f.takeMail(0)
		if err := (&mxSession{h: f.h}).Rcpt("other@a.example", nil); err == nil {
			f.Error("an unknown mailbox was accepted")
		}
		time.Sleep(time.Second)
		for range maxInboxSize {
			f.report("postmaster", "\nnew")
		}
		if page := f.operatorPage(); strings.Count(page, "<details>") != maxInboxSize || strings.Contains(page, "&lt;code") {
			f.Errorf("page has %d messages, want only the newest %d", strings.Count(page, "<details>"), maxInboxSize)
		}
	})
}

func TestOperatorLiftsSuppression(t *testing.T) {
	runFixture(t, func(f *fixture) {
		m := f.send("a@a.example", 1)[0]
		f.report(m.returnPath, bounceReport)
		operator, key := f.h.link("operator", "platform"), f.tenant+" a@a.example"
		f.wantPage(operator, `value="`+key+`">Lift`)
		f.post(operator+"/lift", 303, "key", key)
		f.report(m.returnPath, bounceReport) // a duplicate
		f.report(f.send("a@a.example", 1)[0].returnPath, bounceReport)
		f.post(f.account, 422, "to", "a@a.example", "subject", "Hello")
	})
}

func FuzzParseMail(f *testing.F) {
	f.Add(bounceReport)
	f.Add(complaintReport("token"))
	f.Fuzz(func(t *testing.T, raw string) {
		if verdict, _ := parseMail(raw); strings.ContainsAny(verdict, "\r\n") {
			t.Errorf("parseMail(%q) = %q, want a verdict of one line", raw, verdict)
		}
	})
}
