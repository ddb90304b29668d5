package mail

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"authd/internal/testenv"
	"authd/test/integration/testbed"
	"authd/test/testnet"
)

// TestAwkwardMailVerifiesOrIsRefused sends random malformed messages through Postfix and the
// agent's milter. Each must verify with dkimpy, or be refused with the reason if it is beyond
// repair.
func TestAwkwardMailVerifiesOrIsRefused(t *testing.T) {
	testbed.RequireMailServers(t)
	l := testnet.EnterLab(t)
	if l == nil {
		return
	}
	count := testenv.Size(300, 1000)
	m := startMailLab(l, newMailCustomers(1)[:2], (*mailLab).startPostfixWithAgent)
	c := m.customers[1]
	m.verifyAndSend(c)
	m.waitForAllMail()
	v := testbed.NewVerifier(l, testbed.DKIMPy, nil)
	m.inbox.Verify = func(text []byte, _ string) error {
		_, err := v.Verify(text)
		return err
	}

	streams := []*mailStream{{mailLab: m, localIP: "127.0.0.1"}, {mailLab: m, localIP: testbed.RemoteClient}}
	accepted := map[string]*awkwardMessage{}
	for seed := range count {
		id := fmt.Sprintf("<%d@awkward.test>", seed)
		message := newAwkwardMessage(uint64(seed), id, c.fromDomain)
		err := streams[seed%len(streams)].sendViaSMTP("bounces@"+c.fromDomain, []byte(message.text))
		switch {
		case err == nil:
			accepted[id] = message
		case !message.mayBeRefused || !testbed.IsRejection(err) || !strings.Contains(err.Error(), " bytes"):
			t.Errorf("sending %s %q: %v", id, message.parts, err)
		}
	}
	for id, message := range accepted {
		if err := m.inbox.WaitFor(id); err != nil {
			t.Fatalf("%s %q: %v", id, message.parts, err)
		}
	}
	m.inbox.WaitUntilVerified()
	for id, message := range accepted {
		if r, _ := m.inbox.Lookup(id); r.VerifyErr != nil {
			t.Errorf("verifying %s %q: %.100v", id, message.parts, r.VerifyErr)
		}
	}
	t.Logf("%d of %d messages were accepted", len(accepted), count)
}

type awkwardMessage struct {
	text         string
	parts        []string // describes the text briefly
	mayBeRefused bool
}

func newAwkwardMessage(seed uint64, id, from string) *awkwardMessage {
	r := rand.New(rand.NewPCG(seed, 0))
	pick := func(list ...string) string { return list[r.IntN(len(list))] }
	m := &awkwardMessage{text: "Message-ID: " + id + "\r\nFrom: news@" + from + "\r\n"}

	// addLine repeats unit up to a length near one of Postfix's limits, and returns the length.
	addLine := func(prefix, unit string, lengths ...int) int {
		length := max(len(prefix), lengths[r.IntN(len(lengths))]+r.IntN(5)-2)
		ending := pick("\r\n", "\r\n", "\n")
		m.text += (prefix + strings.Repeat(unit, length))[:length] + ending
		m.parts = append(m.parts, fmt.Sprint(prefix, "|", unit, "|", length, ending))
		return length
	}
	for range r.IntN(4) {
		name := pick("References", "references", "Subject", "To", "List-Unsubscribe", "Content-Type", "X-Other")
		unit := pick("word ", "a\t \t", " ", "f\xfcr ", "für ", "a\rb ", "a\x00b ", "<a@b.test> ", "abc\r\n def ",
			"x", "<a@b.test>", "a@b.test,")
		length := addLine(name+pick(": ", ": ", ":", " :\t", ":\r\n "),
			unit, 0, 80, 998, 998, 2048, 5000, 40_000, 65_000)
		isList := name == "To" && unit == "a@b.test," || name == "References" && unit == "<a@b.test>"
		canFold := strings.Contains(unit, " ") || isList
		endsHeader := strings.HasSuffix(m.text, "\n\n") || strings.HasSuffix(m.text, "\n\r\n") // the next field is body
		isHuge := length > 50_000 || (name == "To" && length > 2100)                           // Postfix appends its domain to each word
		m.mayBeRefused = m.mayBeRefused || (length > 990 && !canFold) || isHuge || endsHeader
	}
	m.text += pick("\r\n", "\r\n", "\n", "no blank line\r\n",
		"Content-Type: multipart/mixed; boundary=b\r\n\r\n--b\r\n",
		"Content-Type: message/rfc822\r\nContent-Transfer-Encoding: 8bit\r\n\r\n")
	for range r.IntN(5) {
		prefix := pick("", "", ".", "From ", " ", "--b", "Subject : ", "To: ")
		unit := pick("<p>", "a b", " ", ".", "\t", "\xe4", "a \rb", "\x00", "a\f")
		length := addLine(prefix, unit, 0, 0, 0, 3, 80, 80, 996, 998, 998, 2048)
		m.mayBeRefused = m.mayBeRefused || length > 998
	}
	return m
}
