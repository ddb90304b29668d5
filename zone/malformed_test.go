package zone

import (
	"bytes"
	"encoding/binary"
	"testing"

	"github.com/miekg/dns"
)

// A malformedCase is a message that no legitimate client sends, with the expected reply.
type malformedCase struct {
	name    string
	message []byte
	want    string // as returned by describeReply
}

// Message fragments in wire format.
const (
	txtQuestion = "\x05short\x05p-dns\x04test\x00\x00\x10\x00\x01"
	emptyOPT    = "\x00\x00\x29\x04\xd0\x00\x00\x00\x00\x00\x00" // an OPT record without options
)

// rawMessage builds a message from header flags, the four section counts, and the bytes that follow
// the header.
func rawMessage(flags uint16, qd, an, ns, ar uint16, parts ...string) []byte {
	b := []byte{0xab, 0xcd}
	for _, v := range []uint16{flags, qd, an, ns, ar} {
		b = binary.BigEndian.AppendUint16(b, v)
	}
	for _, p := range parts {
		b = append(b, p...)
	}
	return b
}

// rawQuestion builds a question section. name must be in wire format.
func rawQuestion(name string, qtype, class uint16) string {
	b := binary.BigEndian.AppendUint16([]byte(name), qtype)
	return string(binary.BigEndian.AppendUint16(b, class))
}

// rawOPT builds an OPT record. length is its RDLENGTH, which need not match data.
func rawOPT(owner string, version byte, length uint16, data string) string {
	b := []byte(owner + "\x00\x29\x04\xd0\x00")
	b = append(b, version, 0, 0)
	return string(binary.BigEndian.AppendUint16(b, length)) + data
}

func repeat(s string, n int) string { return string(bytes.Repeat([]byte(s), n)) }

func malformedCases(t testing.TB) []malformedCase {
	signed := signedQuery(t)
	withByte := func(off int, value byte) []byte {
		b := bytes.Clone(signed)
		b[len(b)+off] = value
		return b
	}
	all := []malformedCase{
		// Messages that are too short or are responses get no reply.
		{"empty", nil, "silence"},
		{"one byte", []byte{0}, "silence"},
		{"eleven bytes", rawMessage(0, 1, 0, 0, 0)[:11], "silence"},
		{"response", rawMessage(0x8000, 1, 0, 0, 0, txtQuestion), "silence"},
		{"response with errors", rawMessage(0x8001, 0, 0, 0, 0), "silence"},
		// Unsupported opcodes (RFC 8906, section 8.1.4).
		{"inverse query", rawMessage(1<<11, 0, 1, 0, 0), "NOTIMP qd0"},
		{"status", rawMessage(2<<11, 1, 0, 0, 0, txtQuestion), "NOTIMP qd0"},
		{"notify", rawMessage(4<<11, 1, 0, 0, 0, txtQuestion), "NOTIMP qd0"},
		{"update", rawMessage(5<<11, 1, 0, 0, 0, txtQuestion), "NOTIMP qd0"},
		{"notify with EDNS", rawMessage(4<<11, 1, 0, 0, 1, txtQuestion, emptyOPT), "NOTIMP qd0 opt"},
		{"stateful operations", rawMessage(6<<11, 0, 0, 0, 0), "NOTIMP qd0"},
		{"opcode 15 and garbage", rawMessage(15<<11, 65535, 65535, 65535, 65535, "\xff\xff"), "NOTIMP qd0"},
		// Invalid section counts.
		{"no question", rawMessage(0, 0, 0, 0, 0), "FORMERR qd0"},
		{"no question and no cookie", rawMessage(0, 0, 0, 0, 1, emptyOPT), "FORMERR qd0 opt"},
		{"two questions", rawMessage(0, 2, 0, 0, 0, txtQuestion, txtQuestion), "FORMERR qd0"},
		{"65535 questions", rawMessage(0, 65535, 0, 0, 0, txtQuestion), "FORMERR qd0"},
		{"question counted but missing", rawMessage(0, 1, 0, 0, 0), "FORMERR qd0"},
		{"answer record", rawMessage(0, 1, 1, 0, 0, txtQuestion,
			"\xc0\x0c\x00\x01\x00\x01\x00\x00\x00\x00\x00\x04\x7f\x00\x00\x01"), "FORMERR qd1"},
		{"authority record", rawMessage(0, 1, 0, 1, 0, txtQuestion,
			"\xc0\x0c\x00\x01\x00\x01\x00\x00\x00\x00\x00\x04\x7f\x00\x00\x01"), "FORMERR qd1"},
		{"three additional records", rawMessage(0, 1, 0, 0, 3, txtQuestion, emptyOPT,
			"\x00\x00\x01\x00\x01\x00\x00\x00\x00\x00\x00", "\x00\x00\x01\x00\x01\x00\x00\x00\x00\x00\x00"),
			"FORMERR qd1"},
		{"65535 additional records", rawMessage(0, 1, 0, 0, 65535, txtQuestion, emptyOPT), "FORMERR qd1"},
		{"additional record counted but missing", rawMessage(0, 1, 0, 0, 1, txtQuestion), "FORMERR qd1"},
		{"bytes after the question", rawMessage(0, 1, 0, 0, 0, txtQuestion, "\x00"), "FORMERR qd1"},
		{"bytes after the OPT", rawMessage(0, 1, 0, 0, 1, txtQuestion, emptyOPT, "tail"), "FORMERR qd1 opt"},
		// Invalid names.
		{"pointer to itself", rawMessage(0, 1, 0, 0, 0, rawQuestion("\xc0\x0c", 16, 1)), "FORMERR qd0"},
		{"pointer forward", rawMessage(0, 1, 0, 0, 0, rawQuestion("\xc0\x0e\x01a\x00", 16, 1)), "FORMERR qd0"},
		{"pointer into the header", rawMessage(0, 1, 0, 0, 0, rawQuestion("\x01a\xc0\x00", 16, 1)), "FORMERR qd0"},
		{"pointer loop", rawMessage(0, 1, 0, 0, 0, rawQuestion("\xc0\x0e\xc0\x0c", 16, 1)), "FORMERR qd0"},
		{"pointer past the end", rawMessage(0, 1, 0, 0, 0, rawQuestion("\xff\xff", 16, 1)), "FORMERR qd0"},
		{"label of 64 bytes",
			rawMessage(0, 1, 0, 0, 0, rawQuestion("\x40"+repeat("a", 64)+"\x00", 16, 1)), "FORMERR qd0"},
		{"reserved label type", rawMessage(0, 1, 0, 0, 0, rawQuestion("\x80a\x00", 16, 1)), "FORMERR qd0"},
		{"name of 256 bytes", rawMessage(0, 1, 0, 0, 0,
			rawQuestion(repeat("\x3f"+repeat("a", 63), 3)+"\x3e"+repeat("b", 62)+"\x00", 16, 1)), "FORMERR qd0"},
		{"128 labels", rawMessage(0, 1, 0, 0, 0, rawQuestion(repeat("\x01a", 128)+"\x00", 16, 1)), "FORMERR qd0"},
		{"label past the end", rawMessage(0, 1, 0, 0, 0, "\x3fabc"), "FORMERR qd0"},
		{"name without a root", rawMessage(0, 1, 0, 0, 0, "\x05short\x05p-dns\x04test"), "FORMERR qd0"},
		{"type cut off", rawMessage(0, 1, 0, 0, 0, "\x04test\x00\x00"), "FORMERR qd0"},
		{"class cut off", rawMessage(0, 1, 0, 0, 0, "\x04test\x00\x00\x10\x00"), "FORMERR qd0"},
		// Invalid EDNS records (RFC 6891, sections 6.1.1 and 7).
		{"two OPTs", rawMessage(0, 1, 0, 0, 2, txtQuestion, emptyOPT, emptyOPT), "FORMERR qd1 opt"},
		{"OPT with a non-root owner",
			rawMessage(0, 1, 0, 0, 1, txtQuestion, rawOPT("\x01a\x00", 0, 0, "")), "FORMERR qd1 opt"},
		{"OPT with a compressed owner",
			rawMessage(0, 1, 0, 0, 1, txtQuestion, rawOPT("\xc0\x1c", 0, 0, "")), "FORMERR qd1 opt"},
		{"OPT with a truncated header", rawMessage(0, 1, 0, 0, 1, txtQuestion, emptyOPT[:8]), "FORMERR qd1"},
		{"OPT data past the end", rawMessage(0, 1, 0, 0, 1, txtQuestion, rawOPT("\x00", 0, 9, "")), "FORMERR qd1 opt"},
		{"option past the OPT",
			rawMessage(0, 1, 0, 0, 1, txtQuestion, rawOPT("\x00", 0, 6, "\x00\x03\x00\x09ab")), "FORMERR qd1 opt"},
		{"option with a truncated header",
			rawMessage(0, 1, 0, 0, 1, txtQuestion, rawOPT("\x00", 0, 3, "\x00\x03\x00")), "FORMERR qd1 opt"},
		{"EDNS version 1", rawMessage(0, 1, 0, 0, 1, txtQuestion, rawOPT("\x00", 1, 0, "")), "BADVERS qd1 opt"},
		{"EDNS version 255", rawMessage(0, 1, 0, 0, 1, txtQuestion, rawOPT("\x00", 255, 0, "")), "BADVERS qd1 opt"},
		{"options of EDNS version 1",
			rawMessage(0, 1, 0, 0, 1, txtQuestion, rawOPT("\x00", 1, 6, "\x00\x03\x00\x09ab")), "BADVERS qd1 opt"},
		{"invalid cookie length in EDNS version 1",
			rawMessage(0, 1, 0, 0, 1, txtQuestion, rawOPT("\x00", 1, 5, "\x00\x0a\x00\x01a")), "BADVERS qd1 opt"},
		{"EDNS version 1 and no question", rawMessage(0, 0, 0, 0, 1, rawOPT("\x00", 1, 0, "")), "BADVERS qd0 opt"},
		{"1,900 bytes of options", rawMessage(0, 1, 0, 0, 1, txtQuestion,
			rawOPT("\x00", 1, 1900, repeat("\xfd\xe9\x00\x00", 475))), "BADVERS qd1 opt"},
		// Unknown or invalid TSIG records (RFC 8945, sections 5.1 and 5.2).
		{"TSIG of an unknown key", signed, "NOTAUTH qd1 opt tsig"},
		{"TSIG cut off", signed[:len(signed)-1], "FORMERR qd1 opt"},
		{"TSIG with missing other data", withByte(-1, 1), "FORMERR qd1 opt"},
		{"TSIG before the last record",
			rawMessage(0, 1, 0, 0, 2, txtQuestion, tsigRecord(signed), emptyOPT), "FORMERR qd1"},
		{"TSIG twice", rawMessage(0, 1, 0, 0, 2, txtQuestion, tsigRecord(signed), tsigRecord(signed)), "FORMERR qd1"},
		{"TSIG of class IN",
			rawMessage(0, 1, 0, 0, 1, txtQuestion, "\x00\x00\xfa\x00\x01"+tsigRecord(signed)[14:]), "FORMERR qd1"},
		// Questions that no zone can answer.
		{"class CHAOS", rawMessage(0, 1, 0, 0, 0, rawQuestion("\x07version\x04bind\x00", 16, 3)), "REFUSED qd1"},
		{"class ANY", rawMessage(0, 1, 0, 0, 0, rawQuestion("\x05p-dns\x04test\x00", 16, 255)), "REFUSED qd1"},
		{"class 0", rawMessage(0, 1, 0, 0, 0, rawQuestion("\x05p-dns\x04test\x00", 16, 0)), "REFUSED qd1"},
		{"transfer", rawMessage(0, 1, 0, 0, 0, rawQuestion("\x05p-dns\x04test\x00", 252, 1)), "REFUSED qd1"},
		{"incremental transfer", rawMessage(0, 1, 0, 1, 0, rawQuestion("\x05p-dns\x04test\x00", 251, 1),
			"\xc0\x0c\x00\x06\x00\x01\x00\x00\x00\x00\x00\x00"), "REFUSED qd1"},
		{"question for OPT", rawMessage(0, 1, 0, 0, 1, rawQuestion("\x05p-dns\x04test\x00", 41, 1), emptyOPT),
			"FORMERR qd1 opt"},
		{"question for TSIG", rawMessage(0, 1, 0, 0, 0, rawQuestion("\x05p-dns\x04test\x00", 250, 1)), "FORMERR qd1"},
		{"question for TKEY", rawMessage(0, 1, 0, 0, 0, rawQuestion("\x05p-dns\x04test\x00", 249, 1)), "NOTIMP qd1"},
		{"question for NXNAME", rawMessage(0, 1, 0, 0, 0, rawQuestion("\x05p-dns\x04test\x00", 128, 1)), "FORMERR qd1"},
		{"question for a meta type that is not assigned",
			rawMessage(0, 1, 0, 0, 0, rawQuestion("\x05p-dns\x04test\x00", 200, 1)), "NOTIMP qd1"},
		{"question for MAILA", rawMessage(0, 1, 0, 0, 0, rawQuestion("\x05p-dns\x04test\x00", 254, 1)), "NOTIMP qd1"},
		{"question for MAILB", rawMessage(0, 1, 0, 0, 0, rawQuestion("\x05p-dns\x04test\x00", 253, 1)), "NOTIMP qd1"},
		{"question of the root", rawMessage(0, 1, 0, 0, 0, rawQuestion("\x00", 2, 1)), "REFUSED qd1"},
		{"question of a single label", rawMessage(0, 1, 0, 0, 0, rawQuestion("\x04test\x00", 2, 1)), "REFUSED qd1"},
	}
	return all
}

// tsigRecord returns the TSIG record at the end of the result of signedQuery.
func tsigRecord(signed []byte) string {
	return string(signed[bytes.LastIndex(signed, []byte("\x03key\x04test\x00")):])
}

func TestMalformedMessages(t *testing.T) {
	idx := newPacketTestIndex(t)
	for _, s := range malformedCases(t) {
		t.Run(s.name, func(t *testing.T) {
			for _, tcp := range []bool{false, true} {
				reply := NewResponder(idx, "").Reply(nil, s.message, tcp)
				got := "silence"
				if len(reply) > 0 {
					got = describeReply(mustUnpack(t, reply))
				}
				if got != s.want {
					t.Errorf("TCP %t: reply = %q, want %q", tcp, got, s.want)
				}
				if len(reply) > len(s.message) {
					t.Errorf("TCP %t: reply has %d bytes, want at most the query's %d", tcp, len(reply), len(s.message))
				}
			}
		})
	}
}

func TestUnusualQuestionsAreAnswered(t *testing.T) {
	idx := newPacketTestIndex(t)
	privateRecord := "\xc0\x0c\xfe\xfe\x00\x01\x00\x00\x00\x00\x00\x03abc" // a private-use type with a compressed owner
	for _, c := range []struct {
		name    string
		message []byte
		want    string
	}{
		{"type 0", rawMessage(0, 1, 0, 0, 0, rawQuestion("\x05short\x05p-dns\x04test\x00", 0, 1)), "NOERROR qd1"},
		{"type 65280", rawMessage(0, 1, 0, 0, 0, rawQuestion("\x05short\x05p-dns\x04test\x00", 65280, 1)),
			"NOERROR qd1"},
		{"type 65535", rawMessage(0, 1, 0, 0, 0, rawQuestion("\x05short\x05p-dns\x04test\x00", 65535, 1)),
			"NOERROR qd1"},
		{"unknown type of a name that does not exist",
			rawMessage(0, 1, 0, 0, 0, rawQuestion("\x04none\x05p-dns\x04test\x00", 65535, 1)), "NXDOMAIN qd1"},
		{"all flags", rawMessage(0x07f0, 1, 0, 0, 0, txtQuestion), "NOERROR qd1"},
		{"NUL and non-ASCII bytes in labels",
			rawMessage(0, 1, 0, 0, 0, rawQuestion("\x03\x00\xff\xc0\x05p-dns\x04test\x00", 16, 1)), "NXDOMAIN qd1"},
		{"127 labels", rawMessage(0, 1, 0, 0, 0, rawQuestion(repeat("\x01a", 127)+"\x00", 16, 1)), "REFUSED qd1"},
		{"name of 255 bytes", rawMessage(0, 1, 0, 0, 0, rawQuestion(repeat("\x3f"+repeat("a", 63), 3)+
			"\x32"+repeat("b", 50)+"\x05p-dns\x04test\x00", 16, 1)), "NXDOMAIN qd1"},
		{"record of an unknown type",
			rawMessage(0, 1, 0, 0, 2, txtQuestion, privateRecord, emptyOPT), "NOERROR qd1 opt"},
		{"all EDNS flags and an unknown option", rawMessage(0, 1, 0, 0, 1, txtQuestion,
			"\x00\x00\x29\x04\xd0\x00\x00\xff\xff\x00\x06\xfd\xe9\x00\x02ab"), "NOERROR qd1 opt"},
		{"SIG(0) record", rawMessage(0, 1, 0, 0, 1, txtQuestion, "\x00\x00\x18\x00\xff\x00\x00\x00\x00\x00\x04abcd"),
			"NOERROR qd1"},
	} {
		t.Run(c.name, func(t *testing.T) {
			if got := describeReply(replyFromIndex(t, idx, c.message, false)); got != c.want {
				t.Errorf("reply = %q, want %q", got, c.want)
			}
		})
	}
	q := mustUnpack(t, rawMessage(0, 1, 0, 0, 0, txtQuestion)).Question[0]
	if q.Name != "short.p-dns.test." || q.Qtype != dns.TypeTXT {
		t.Fatalf("txtQuestion = %v, want short.p-dns.test. TXT", q)
	}
}
