package zone

import (
	"encoding/binary"
	"encoding/hex"
	"net/netip"
	"testing"
)

func unhex(t testing.TB, text string) []byte {
	t.Helper()
	b, err := hex.DecodeString(text)
	if err != nil {
		t.Fatal(err)
	}
	return b
}

func cookieSecretFromHex(t testing.TB, text string) CookieSecret { return CookieSecret(unhex(t, text)) }

// The vectors are from the SipHash authors: the key is bytes 00 to 0f, and the input is bytes 00,
// 01 and so on.
func TestSipHashReferenceVectors(t *testing.T) {
	var key CookieSecret
	var input [64]byte
	for i := range input {
		input[i] = byte(i)
	}
	copy(key[:], input[:])
	for length, want := range map[int]uint64{
		0:  0x726fdb47dd0e0e31,
		1:  0x74f839c593dc67fd,
		8:  0x93f5f5799a932462,
		15: 0xa129ca6149be45e5,
		63: 0x958a324ceb064572,
	} {
		if got := sipHash(&key, input[:length]); got != want {
			t.Errorf("sipHash of %d bytes = %x, want %x", length, got, want)
		}
	}
}

// The cases are the test vectors of RFC 9018, appendix A, and the age limits of section 4.3.
func TestServerCookies(t *testing.T) {
	const (
		first  = "2464c4abcf10c957010000005cf79f111f8130c3eee29480"
		second = "fc93fc62807ddb86"
		third  = "22681ab97d52c298"
		at1    = 1559731985
		at4    = 1559741961
	)
	single := CookieSecrets{Current: cookieSecretFromHex(t, "e5e973e5a6b2a43f48e7dc849e37bfcf")}
	rotated := CookieSecrets{
		Current:  cookieSecretFromHex(t, "445536bcd2513298075a5d379663c962"),
		Previous: cookieSecretFromHex(t, "dd3bdf9344b678b185a6f5cb60fca715"),
	}
	currentOnly := CookieSecrets{Current: rotated.Current}
	const ipv4, otherIPv4, ipv6 = "198.51.100.100", "203.0.113.203", "2001:db8:220:1:59de:d0f4:8769:82b8"
	for _, c := range []struct {
		name, from, cookie string
		secrets            *CookieSecrets
		now                uint32
		want               cookieState
		reply              string
	}{
		{"A.1 first cookie", ipv4, first[:16], &single, at1, cookieClientOnly, first},
		{"A.2 renewed after 40 minutes", ipv4, first, &single, at1 + 2400,
			cookieValid, "2464c4abcf10c957010000005cf7a871d4a564a1442aca77"},
		{"A.3 expired with reserved bytes set", otherIPv4,
			second + "01abcdef5cf78f71a314227b6679ebf5", &single, 1559734700 - 900, cookieInvalid, ""},
		{"A.3 valid with reserved bytes set", otherIPv4,
			second + "01abcdef5cf78f71a314227b6679ebf5", &single, 0x5cf78f71 + 3000, cookieValid, ""},
		{"A.4 made with the previous secret", ipv6, third + "010000005cf7c57926556bd0934c72f8",
			&rotated, at4, cookieValid, third + "010000005cf7c609a6bb79d16625507a"},
		{"A.4 previous secret forgotten", ipv6, third + "010000005cf7c57926556bd0934c72f8",
			&currentOnly, at4, cookieInvalid, third + "010000005cf7c609a6bb79d16625507a"},
		{"recent cookie is echoed", ipv4, first, &single, at1 + 1800, cookieValid, first},
		{"at maximum age", ipv4, first, &single, at1 + 3600, cookieValid, ""},
		{"expired", ipv4, first, &single, at1 + 3601, cookieInvalid, ""},
		{"five minutes in the future", ipv4, first, &single, at1 - 300, cookieValid, first},
		{"too far in the future", ipv4, first, &single, at1 - 301, cookieInvalid, ""},
		{"wrong address", otherIPv4, first, &single, at1, cookieInvalid, ""},
		{"corrupted hash", ipv4, first[:47] + "1", &single, at1, cookieInvalid, first},
		{"unknown version", ipv4, first[:16] + "02" + first[18:], &single, at1, cookieInvalid, first},
		{"wrong length", ipv4, first[:40], &single, at1, cookieInvalid, first},
		{"without secrets", ipv4, first, &CookieSecrets{}, at1, cookieNone, ""},
		{"without a cookie", ipv4, "", &single, at1, cookieNone, ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			from := newQuerySource(netip.MustParseAddr(c.from), false)
			var reply [fullCookieSize]byte
			if got := c.secrets.verify(&reply, unhex(t, c.cookie), &from, c.now); got != c.want {
				t.Errorf("verify = %d, want %d", got, c.want)
			}
			if got := hex.EncodeToString(reply[:]); c.reply != "" && got != c.reply {
				t.Errorf("reply cookie = %s, want %s", got, c.reply)
			}
			if c.want == cookieNone {
				return
			}
			var again [fullCookieSize]byte
			if got := c.secrets.verify(&again, reply[:], &from, c.now); got != cookieValid {
				t.Errorf("verify(reply cookie) = %d, want cookieValid", got)
			}
		})
	}
}

func TestValidCookieLengths(t *testing.T) {
	for length := range 64 {
		want := length == 8 || length >= 16 && length <= 40
		if isValidCookieLength(length) != want {
			t.Errorf("isValidCookieLength(%d) = %t, want %t (RFC 7873, section 4)", length, !want, want)
		}
	}
}

func BenchmarkServerCookie(b *testing.B) {
	from := newQuerySource(netip.MustParseAddr("198.51.100.100"), false)
	secrets := CookieSecrets{Current: CookieSecret{1}}
	var reply [fullCookieSize]byte
	secrets.verify(&reply, make([]byte, clientCookieSize), &from, 1000)
	cookie := append([]byte(nil), reply[:]...)
	for b.Loop() {
		secrets.verify(&reply, cookie, &from, 1000)
	}
}

// An unset Previous secret must not validate anything, or an attacker could use the all-zero key to
// forge cookies for any address.
func TestZeroSecretValidatesNoCookie(t *testing.T) {
	from := newQuerySource(netip.MustParseAddr("192.0.2.1"), false)
	const now = 1_800_000_000
	makeCookie := func(s *CookieSecret, version byte) []byte {
		cookie := make([]byte, fullCookieSize)
		copy(cookie, "client!!")
		cookie[clientCookieSize] = version
		binary.BigEndian.PutUint32(cookie[12:], now)
		binary.LittleEndian.PutUint64(cookie[fullCookieSize-8:], s.hash(cookie, &from))
		return cookie
	}
	secrets := &CookieSecrets{Current: CookieSecret{1}}
	var reply [fullCookieSize]byte
	for desc, c := range map[string]struct {
		cookie []byte
		want   cookieState
	}{
		"current secret":  {makeCookie(&secrets.Current, cookieVersion), cookieValid},
		"zero secret":     {makeCookie(&CookieSecret{}, cookieVersion), cookieInvalid},
		"unknown version": {makeCookie(&secrets.Current, cookieVersion+1), cookieInvalid},
	} {
		if got := secrets.verify(&reply, c.cookie, &from, now); got != c.want {
			t.Errorf("%s: verify = %d, want %d", desc, got, c.want)
		}
	}
	// A valid cookie is echoed for half an hour and renewed after that.
	old := makeCookie(&secrets.Current, cookieVersion)
	for age, wantSame := range map[uint32]bool{cookieRenewAge: true, cookieRenewAge + 1: false} {
		got := secrets.verify(&reply, old, &from, now+age)
		if got != cookieValid || (string(reply[:]) == string(old)) != wantSame {
			t.Errorf("cookie aged %d s: verify = %d, reply = %x; want cookieValid and echoed = %t",
				age, got, reply, wantSame)
		}
	}
}
