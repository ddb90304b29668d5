package dkimdiag

import (
	"errors"
	"regexp"
	"slices"
	"strings"
	"testing"
)

func TestReadMessageExtractsKeyNames(t *testing.T) {
	for name, c := range map[string]struct {
		message, address string
		keys             []string
	}{
		"two signatures": {
			"DKIM-Signature: v=1; d=customer.example; s=s1;\r\n b=AA=\r\nDKIM-Signature: s=x\r\n 1; d=relay.example\r\nFrom: =?utf-8?q?B=C3=BCcher?= <orders@customer.example>\r\n\r\nbody",
			"orders@customer.example", []string{"s1._domainkey.customer.example", "x1._domainkey.relay.example"},
		},
		"no signature or body": {"Received: by r.test\nFrom: orders@customer.example\n", "orders@customer.example", nil},
		"signature without a selector": {"DKIM-Signature: v=1; d=customer.example\nFrom: a@customer.example\n\n",
			"a@customer.example", nil},
		"names that only resemble a signature's": {
			"DKIM-\u017fignature: d=a.example; s=b\nDKIM-Signature\u00a0: d=a.example; s=c\n" +
				"dkim-signature : d=a.example; s=d\nFrom: a@a.example\n\n",
			"a@a.example", []string{"d._domainkey.a.example"},
		},
		"too many signatures": {strings.Repeat("DKIM-Signature: d=a.example; s=b\n", 50) +
			"From: a@a.example\n\n", "a@a.example", slices.Repeat([]string{"b._domainkey.a.example"}, maxSignatures)},
	} {
		m, err := ReadMessage(strings.NewReader(c.message))
		hasKey := func(s Signature, key string) bool { return s.KeyName() == key }
		if err != nil || m.From != c.address || !slices.EqualFunc(m.Signatures, c.keys, hasKey) {
			t.Errorf("%s: ReadMessage() = %+v, %v, want From %s and keys %q", name, m, err, c.address, c.keys)
		}
	}
	for _, bad := range []string{"", "no headers at all", "To: a@b.example\n\n",
		"From: a@a.example, b@b.example\n\n", "From: nobody\n\n", strings.Repeat("a", maxMessageSize+1)} {
		for _, text := range []string{bad, "Received: by r.test\n" + bad} {
			if m, err := ReadMessage(strings.NewReader(text)); err == nil {
				t.Errorf("ReadMessage(%.50q) = %+v, want an error", text, m)
			}
		}
	}
}

// A text without the fields that mail servers add says nothing about how the message was signed.
func TestReadMessageAsksForRecipientsCopy(t *testing.T) {
	const sent = "From: Shop <a@shop.test>\nTo: you@r.test\nSubject: Hi\n\nHello\n"
	const received = "Received: by r.test\nDKIM-Signature: v=1; d=shop.test; s=s1\n" + sent
	for name, text := range map[string]string{
		"page around the source": "Original Message\nMessage ID\t<1@shop.test>\nFrom:\tShop <a@shop.test>\n" +
			"DKIM:\t'PASS' with domain shop.test\n\n" + received,
		"inline forward":         "---------- Forwarded message ---------\n" + sent,
		"forward with a heading": "Begin forwarded message:\n\n" + sent,
		"Sent folder":            "MIME-Version: 1.0\nMessage-ID: <1@shop.test>\n" + sent,
	} {
		if m, err := ReadMessage(strings.NewReader(text)); !errors.Is(err, errNotReceived) {
			t.Errorf("%s: ReadMessage() = %+v, %v, want %v", name, m, err, errNotReceived)
		}
	}
	for _, field := range []string{"received: by r.test", "Authentication-Results: r.test; none", "DKIM-SIGNATURE: v=1"} {
		if _, err := ReadMessage(strings.NewReader(field + "\n" + sent)); err != nil {
			t.Errorf("ReadMessage() with %q = %v, want no error", field, err)
		}
	}
}

// A ticket system may damage any continued line of a header, wherever the signer has folded it.
func TestReadMessageRejectsBrokenHeader(t *testing.T) {
	const received = "Received: from mx.bank.example\r\n\tby r.test (Postfix) with ESMTP id 1\r\n" +
		"\tfor <a@r.test>; Sun, 3 Jan 2027 09:00:00 +0000\r\n" +
		"Authentication-Results: r.test;\r\n dkim=pass header.d=bank.example;\r\n spf=pass (sender: 192.0.2.1)\r\n"
	signature := makeSignatureField(t, testHeader+testBody)
	oneTagPerLine := strings.ReplaceAll(strings.ReplaceAll(signature, "\r\n ", " "), "; ", ";\r\n ")
	for _, header := range []string{received + signature + testHeader, oneTagPerLine + testHeader} {
		if _, err := ReadMessage(strings.NewReader(header)); err != nil {
			t.Fatalf("ReadMessage(%q) = %v, want no error", header, err)
		}
		folds := regexp.MustCompile(`\n[ \t]+`).FindAllStringIndex(header, -1)
		if len(folds) == 0 {
			t.Fatalf("%q has no continued line", header)
		}
		for _, fold := range folds {
			for _, indent := range []string{"", "\u00a0", "&nbsp;"} {
				pasted := header[:fold[0]] + "\n" + indent + header[fold[1]:]
				_, err := ReadMessage(strings.NewReader(pasted))
				if err == nil || !strings.Contains(err.Error(), "as a file") {
					t.Errorf("ReadMessage(%q) = %v, want an error that asks for a file", pasted, err)
				}
			}
		}
	}
	if !passesDKIMCheck("Here is the message:\r\n" + signature + testHeader + testBody) {
		t.Error("a line of text above the header fails the check")
	}
	last := testHeader + strings.ReplaceAll(oneTagPerLine, "\r\n ", "\r\n")
	if _, err := ReadMessage(strings.NewReader(last)); err == nil {
		t.Errorf("ReadMessage(%q) succeeded, although its last field is broken", last)
	}
}

func TestReadMessageAcceptsTextAroundHeader(t *testing.T) {
	header := makeSignatureField(t, testHeader+testBody) + testHeader
	for _, pasted := range []string{
		header + "Thanks, Ann\r\n",
		header + "Thanks,\r\nAnn\r\nhttps://shop.example\r\n",
		header + "-- \r\nAnn\r\nPhone: 555\r\nE-Mail: ann@shop.example\r\nWeb: shop.example\r\n",
		header + "=====\r\nAnn\r\n",
		header + "Ann, https://shop.example/?from=mail\r\n",
		"```\r\n" + header + "```\r\n",
		header + "[...]\r\n",
		header + " \r\nHello\r\n",
		header + "\u00a0\r\nHello\r\n",
		"Headers:\r\nThis is what we got.\r\n" + header,
		"Return-Path: <b@bank.example>\r\n>From b@bank.example Sun Jan  3 09:00:00 2027\r\n" + header,
	} {
		if m, err := ReadMessage(strings.NewReader(pasted)); err != nil || len(m.Signatures) != 1 {
			t.Errorf("ReadMessage(%q) = %+v, %v, want one signature", pasted, m, err)
		}
	}
}
