package signer

import (
	"net/netip"
	"slices"
	"strings"
)

// outsideOrigin returns where a message came from, such as "198.51.100.7", if the values of its
// Received fields (RFC 5321, section 4.4) show that it came from outside. Otherwise, it returns "".
//
// A spam filter, an alias or an MX host can hand a stranger's message to the mail server, which then
// sees a trusted client. Each server puts its field on top, so the fields are genuine from the first
// down to the one with which the platform received the message. The sender may have forged the rest.
//
// The sender also chooses parts of a genuine field, such as the HELO name and the recipient, and
// servers quote those in different ways. So outsideOrigin does not look for the one true address or
// protocol, but considers all candidates. That relies on the server to name its own protocol, as
// Postfix and Exim do: in a field that names none, the sender's text can pass for a login.
func outsideOrigin(received []string, isTrusted func(netip.Addr) bool) string {
	for _, value := range received {
		// A long HELO name can make a relay break the line within the address, whose end then reads
		// "::1". A script may encode such a line instead (RFC 2047).
		if len(value) > maxLineBytes || strings.Contains(value, "=?") {
			return "a Received field that is too long or encoded"
		}
		words := strings.Fields(strings.ToLower(value))
		switch protocol := hopProtocol(words); protocol {
		case protocolLogin:
			// OpenSMTPD also says ESMTPA for its command sendmail, but then names no address.
			if len(hopClientAddresses(words)) > 0 {
				return ""
			}
		case protocolHTTP: // webmail names the address of its user's browser
		case protocolOther:
			for _, ip := range hopClientAddresses(words) {
				if isPublicAddress(ip) && !isTrusted(ip) {
					return ip.String()
				}
			}
		default:
			return string(protocol)
		}
	}
	return ""
}

// A protocolClass is a kind of protocol, such as SMTP with a login or HTTP, as named after "with"
// in a Received field. If such a protocol shows that a message came from outside, the class's text,
// such as "a POP3 or IMAP mailbox", is reported as the message's origin, in place of an IP address.
type protocolClass string

const (
	protocolLogin      protocolClass = "a login"
	protocolHTTP       protocolClass = "HTTP"
	protocolMailbox    protocolClass = "a POP3 or IMAP mailbox"
	protocolSpamReport protocolClass = "SpamAssassin's report" // it has the spam's From:, but not its hops
	protocolOther      protocolClass = "another protocol"
)

// hopProtocol returns the class of the protocol that follows "with" in the lower-case words of a
// Received field. A sender can smuggle in a second protocol with a recipient such as <"a with
// ESMTPA b"@p.example>. So hopProtocol reports a login or HTTP only if the field names no protocol
// of another class.
func hopProtocol(words []string) protocolClass {
	var classes []protocolClass
	for i := 1; i < len(words); i++ {
		if words[i-1] != "with" {
			continue
		}
		switch name := strings.TrimSuffix(words[i], ";"); {
		case name == "cipher": // Postfix's comment: "using TLSv1.3 with cipher …"
		case strings.HasPrefix(name, "pop3"), strings.HasPrefix(name, "imap"):
			return protocolMailbox
		case name == "spamassassin":
			return protocolSpamReport
		case strings.HasSuffix(name, "smtpa"), strings.HasSuffix(name, "smtpsa"):
			classes = append(classes, protocolLogin) // RFC 3848. Its LMTPA is only a delivery.
		case strings.HasPrefix(name, "http"):
			classes = append(classes, protocolHTTP)
		default:
			classes = append(classes, protocolOther)
		}
	}
	if classes = slices.Compact(classes); len(classes) != 1 {
		return protocolOther
	}
	return classes[0]
}

// hopClientAddresses returns the IP addresses in the lower-case words of a Received field, except for
// those after the last "by", which belong to the server.
func hopClientAddresses(words []string) (addrs []netip.Addr) {
	for i, word := range slices.Backward(words) {
		if word == "by" {
			words = words[:i]
			break
		}
	}
	isSeparator := func(r rune) bool { return strings.ContainsRune("()[]=@", r) }
	for _, word := range words {
		for part := range strings.FieldsFuncSeq(word, isSeparator) {
			if ip, err := netip.ParseAddr(strings.TrimPrefix(part, "ipv6:")); err == nil {
				addrs = append(addrs, ip.Unmap().WithZone(""))
			}
		}
	}
	return addrs
}

// sharedAddressSpace is the range of RFC 6598. Container networks and VPNs use it, so the agent
// treats its addresses as private ones.
var sharedAddressSpace = netip.MustParsePrefix("100.64.0.0/10")

func isPublicAddress(ip netip.Addr) bool {
	return ip.IsGlobalUnicast() && !ip.IsPrivate() && !sharedAddressSpace.Contains(ip)
}
