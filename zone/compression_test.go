package zone

import (
	"bytes"
	"testing"
)

// The names in an SOA record are compressed, as RFC 3597, section 4, allows. In a platform zone
// both point to the owner. In a delegated zone, RNAME points to the suffix of MNAME.
func TestSOANamesAreCompressed(t *testing.T) {
	idx := newTestIndex(t, delegatedPlan(t, "send.customer.test", testDomainID))
	r := NewResponder(idx, "")
	for _, c := range []struct{ qname, data string }{
		{"nothing.p.example", "\x03ns1\xc0\x14\x0ahostmaster\xc0\x14"},
		{"p.example", "\x03ns1\xc0\x0c\x0ahostmaster\xc0\x0c"},
		// The SOA record is at offset 44, its data at 56, and p.example is 31 bytes into MNAME.
		{"nothing.send.customer.test", "\x1a" + testDomainID + "\x03ns1\x01p\x07example\x00\x0ahostmaster\xc0\x57"},
	} {
		qname := mustParseName(t, c.qname)
		packet := append([]byte{0, 1, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0}, qname...)
		reply := r.Reply(nil, append(packet, 0, byte(TypeSRV), 0, classIN), false)
		rdataStart := len(packet) + 4 + recordHeaderSize
		if !bytes.HasPrefix(reply[rdataStart:], []byte(c.data)) || len(reply) != rdataStart+len(c.data)+soaNumbersSize {
			t.Errorf("%s: SOA data = %q, want %q followed by the timers", c.qname, reply[rdataStart:], c.data)
		}
		mustUnpack(t, reply)
	}
}
