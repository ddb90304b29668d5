package signer

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/d--j/go-milter"

	"authd/api"
)

// postfixHop returns the value of the Received field that Postfix writes for an SMTP client.
func postfixHop(helo, address, protocol string) string {
	return " from " + helo + " (unknown [" + address + "])\n\tby mx.example (Postfix) with " + protocol + " id 1A"
}

var outsideHop = postfixHop("a", "198.51.100.7", "ESMTP")

// withHops returns a typical header, below Received fields with the given values.
func withHops(from string, received ...string) (header []headerField) {
	for _, value := range received {
		header = append(header, headerField{"Received", value})
	}
	return append(header, typicalHeader(from)...)
}

// signs reports whether the milter signs a message. Otherwise, it must defer it.
func (env *milterEnv) signs(t *testing.T, client smtpClient, header []headerField) bool {
	t.Helper()
	message, reply := env.passThroughMilter(t, client, header, "x\r\n")
	if strings.HasPrefix(reply, "451 ") {
		return false
	}
	if signers, err := env.verify(message); len(signers) == 0 {
		t.Fatalf("reply = %q, and verification = %v, want a signature or 451", reply, err)
	}
	return true
}

func TestMilterSignsNoMailForwardedFromOutside(t *testing.T) {
	const (
		pickup     = " by mx.example (Postfix, from userid 116)\n\tid 1B"
		tlsComment = " from a (unknown [198.51.100.7])\n\t(using TLSv1.3 with cipher TLS_AES_256_GCM_SHA384)\n\t"
	)
	login := postfixHop("a", "198.51.100.7", "ESMTPSA")
	env := startMilter(t, nil)
	client := smtpClient{"localhost", "127.0.0.1", "", "203.0.113.25", milter.FamilyInet}
	for name, tt := range map[string]struct {
		received   []string
		wantSigned bool
	}{
		"sendmail":         {[]string{pickup}, true},
		"loopback":         {[]string{postfixHop("a", "IPv6:::1", "ESMTP")}, true},
		"private":          {[]string{postfixHop("a", "10.0.0.7", "ESMTP"), postfixHop("a", "100.64.0.7", "SMTP")}, true},
		"trusted":          {[]string{postfixHop("a", "IPv6:::ffff:192.0.2.30", "ESMTPS")}, true},
		"this machine":     {[]string{postfixHop("a", "203.0.113.25", "ESMTP")}, true},
		"a login":          {[]string{pickup, login, outsideHop}, true},
		"a login with TLS": {[]string{tlsComment + "by mx.example (Postfix) with UTF8SMTPSA;"}, true},
		"a login at Exim":  {[]string{" from [198.51.100.7] (helo=a)\n\tby mx.example with utf8esmtpa (Exim)"}, true},
		"webmail":          {[]string{" from a (198.51.100.7) by mail.example with\n\tHTTP (HTTP/1.1 POST)"}, true},
		"the server's own": {[]string{" from a (10.0.0.7) by b\n (203.0.113.1) with Microsoft SMTP Server id 14.3.1.2"}, true},

		"Postfix":       {[]string{pickup, postfixHop("a", "127.0.0.1", "ESMTP"), outsideHop}, false},
		"Postfix, IPv6": {[]string{postfixHop("a", "IPv6:2001:db8::7", "UTF8SMTPS")}, false},
		"Exim":          {[]string{" from [198.51.100.7]:1025 (helo=[127.0.0.1])\n\tby mx.example with esmtp"}, false},
		"Sendmail":      {[]string{" from a (u@b [198.51.100.7] (may be forged))\n\tby mx.example with ESMTP"}, false},
		"qmail":         {[]string{" from unknown (HELO by) (u@198.51.100.7)\n  by mx.example with SMTP"}, false},
		"Exchange":      {[]string{" from a\n (2001:db8::7) by b (10.0.0.1) with Microsoft\n SMTP Server"}, false},
		"Gmail":         {[]string{" by 2002:a05::1 with SMTP id a", " from a (a. [2001:db8::7]) by b with ESMTPS"}, false},
		"Cyrus":         {[]string{" from a ([unix socket]) by b (Cyrus) with LMTPA", outsideHop}, false},
		"OpenSMTPD":     {[]string{" from localhost (a [local]) by a (OpenSMTPD) with ESMTPA id 1", outsideHop}, false},
		"after HTTP":    {[]string{" from a (10.0.0.7) by b with HTTP", outsideHop}, false},
		"via HTTP":      {[]string{" from a (198.51.100.7) by forum.example via HTTP"}, false},
		"POP3":          {[]string{" from pop.example [10.0.0.7]\n\tby a with POP3 (fetchmail-6.4.37)", login}, false},
		"IMAP":          {[]string{" from imap.example [10.0.0.7]\n\tby a with IMAP (fetchmail-6.4.37)"}, false},
		"a spam report": {[]string{" from localhost by a\n\twith SpamAssassin (version 4.0.1)"}, false},

		"a forged login":        {[]string{outsideHop, login}, false},
		"a hostile HELO":        {[]string{postfixHop("a\t([::1])\tby\tb\twith\tESMTPA", "198.51.100.7", "ESMTP")}, false},
		"a hostile recipient":   {[]string{outsideHop + "\n\tfor <\"a by b with ESMTPA \"@a.example>"}, false},
		"a hostile certificate": {[]string{tlsComment + `(Client CN "a with ESMTPSA b") by mx.example with ESMTPS`}, false},
		"an encoded address":    {[]string{" from =?utf-8?q?a_=28b_=5B198=2E51=2E100=2E7=5D=29=09by_c_with_ESMTP?="}, false},
		"a split address":       {[]string{postfixHop(strings.Repeat("a", 955), "IPv6:2001:db8:bad\n ::1", "ESMTP")}, false},
	} {
		t.Run(name, func(t *testing.T) {
			before := env.server.unsigned.total(api.UnsignedForwardedDeferred)
			got := env.signs(t, client, withHops(sampleFromDomain, tt.received...))
			isCounted := env.server.unsigned.total(api.UnsignedForwardedDeferred) > before
			if got != tt.wantSigned || isCounted == tt.wantSigned {
				t.Errorf("signed = %t, and counted as forwarded = %t, want signed = %t", got, isCounted, tt.wantSigned)
			}
		})
	}
}

// Incoming mail that reaches the milter by mistake must not bounce, whatever is in From.
func TestForwardedMailAlwaysWaits(t *testing.T) {
	env := startMilter(t, nil)
	for _, from := range []string{"suspended.example", "new.example", "other.example", ""} {
		if env.signs(t, localClient, withHops(from, outsideHop)) {
			t.Errorf("forwarded mail from %q is signed", from)
		}
	}
}

func TestMilterSignsForwardedMailWithLoginOrSetting(t *testing.T) {
	header := withHops(sampleFromDomain, outsideHop)
	env := startMilter(t, nil)
	env.server.trustedLogins = []string{"billing"}
	client := localClient
	client.login = "billing"
	if !env.signs(t, client, header) {
		t.Error("the mail of a trusted login is not signed")
	}

	env = startMilter(t, nil)
	env.server.signForwardedMail = true
	if !env.signs(t, localClient, header) {
		t.Error("mail is not signed despite sign_forwarded_mail")
	}
}

// FuzzOutsideOrigin lets a stranger choose the HELO name and the envelope addresses, which real
// servers restrict further. Whatever they are, the Received fields must give the stranger away.
func FuzzOutsideOrigin(f *testing.F) {
	// The arguments of a format are the HELO name, the client's address, and an envelope address.
	outsideFormats := []string{
		" from %[1]s (unknown [%[2]s])\n\tby mx.example (Postfix) with ESMTP id 1A\n\tfor <%[3]s>; DATE",
		" from %[1]s (a.example [%[2]s])\n\t(using TLSv1.3 with cipher TLS_AES_256_GCM_SHA384 (256/256 bits))\n" +
			"\t(Client CN \"%[1]s\", Issuer \"%[3]s\" (not verified))\n\tby mx.example (Postfix) with UTF8SMTPS id 1A; DATE",
		" from [%[2]s] (helo=%[1]s)\n\tby mx.example with smtp (Exim 4.96)\n\t(envelope-from <%[3]s>)\n\tid 1a\n\tfor %[3]s;\n\tDATE",
		" from a.example ([%[2]s]:1025 helo=%[1]s ident=%[3]s)\n\tby mx.example with esmtps  (TLS1.3) tls TLS_AES_256_GCM_SHA384\n" +
			"\t(Exim 4.96)\n\tid 1a;\n\tDATE",
	}
	// A filter or a script then hands the message back, and may keep its envelope.
	laterFormats := []string{
		" by mx.example (Postfix, from userid 116)\n\tid 1B; DATE%.0[1]s",
		" from localhost (localhost [127.0.0.1])\n\tby mx.example (Postfix) with ESMTP id 1B\n\tfor <%[1]s>; DATE",
		" from mail by mx.example with spam-scanned (Exim 4.96)\n\t(envelope-from <%[1]s>)\n\tid 1b\n\tfor %[1]s;\n\tDATE",
		" from mail by mx.example with local (Exim 4.96)\n\tid 1b\n\tfor %[1]s;\n\tDATE",
	}
	for _, text := range []string{
		"a.example", "[127.0.0.1]", "by", "with", "(", "=?", "a ([::1]) by b with ESMTPSA id 1;", `"a with HTTP b"@p.example`,
		`"a with esmtpa b"@p.example`, "with cipher with",
	} {
		f.Add(text, "a@p.example")
		f.Add("a.example", text)
	}
	for length := 930; length < 980; length++ { // the line breaks at each byte of the address
		f.Add(strings.Repeat("a", length), "a@p.example")
	}
	forgedLogin := postfixHop("a", "10.0.0.7", "ESMTPSA")
	f.Fuzz(func(t *testing.T, helo, envelope string) {
		for _, outside := range outsideFormats {
			for _, later := range laterFormats {
				for _, address := range []string{"198.51.100.7", "IPv6:2001:db8:bad::1", "2001:db8:bad::1"} {
					received := []string{
						breakLongLines(fmt.Sprintf(later, envelope)),
						breakLongLines(fmt.Sprintf(outside, helo, address, envelope)),
						forgedLogin,
					}
					if outsideOrigin(received, netip.Addr.IsLoopback) == "" {
						t.Fatalf(`outsideOrigin(%q) = "", want an origin`, received)
					}
				}
			}
		}
	})
}

// breakLongLines returns the value of a Received field after Postfix has relayed it.
func breakLongLines(value string) string {
	var lines []string
	for line := range strings.SplitSeq("Received:"+value, "\n") {
		for len(line) > 998 {
			lines = append(lines, line[:998])
			line = " " + line[998:]
		}
		lines = append(lines, line)
	}
	return strings.TrimPrefix(strings.Join(lines, "\n"), "Received:")
}

func TestReceivedFieldsCountTowardTheHeaderLimit(t *testing.T) {
	received := slices.Repeat([]string{postfixHop(strings.Repeat("a", 900), "10.0.0.7", "ESMTP")}, 2000)
	h := mailHeader{fromValues: []string{"news@shop.example"}}
	for _, value := range received {
		h.add("Received", value)
	}
	if got := len(strings.Join(h.receivedValues, "")); got > maxMailHeaderBytes {
		t.Errorf("the header keeps %d bytes of Received fields, want at most %d", got, maxMailHeaderBytes)
	}
	if _, rejection := h.authorDomain(); rejection == nil {
		t.Error("a message whose last Received fields were not kept is not rejected")
	}
}
