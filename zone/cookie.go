package zone

import (
	"encoding/binary"
	"math/bits"
)

// A CookieSecret is the key from which server cookies are computed (RFC 9018, section 4.4). An
// attacker who learns it can bypass the rate limits with forged addresses, but gains nothing else.
type CookieSecret [16]byte

// CookieSecrets holds the keys that create and verify server cookies. All nodes behind one name
// server name must use the same secrets (RFC 9018, section 5).
type CookieSecrets struct {
	// Current creates and verifies cookies. If it is zero, cookies are disabled.
	Current CookieSecret
	// Previous is also accepted for verification, unless it is zero.
	Previous CookieSecret
}

// Sizes of the COOKIE option in bytes (RFC 7873, section 4), and limits on the age of a server
// cookie in seconds (RFC 9018, section 4.3).
const (
	optionCookie        = 10
	clientCookieSize    = 8
	serverCookieSize    = 16 // as issued by authd; other servers use 8 to 32
	minServerCookieSize = 8
	maxServerCookieSize = 32
	fullCookieSize      = clientCookieSize + serverCookieSize

	cookieVersion      = 1
	maxCookieAge       = 3600
	cookieRenewAge     = 1800 // an older cookie is still valid, but is replaced in the reply
	maxCookieClockSkew = 300  // another node's clock may be ahead
)

// A cookieState is the result of verifying the cookie in a query.
type cookieState uint8

const (
	cookieNone       cookieState = iota // the query has no cookie, or cookies are disabled
	cookieClientOnly                    // the client has not received a server cookie yet
	cookieValid                         // a valid server cookie, so the address is not forged
	cookieInvalid                       // a server cookie that is incorrect or has expired
)

// isValidCookieLength reports whether a COOKIE option may have the given length. Any other length
// is a format error (RFC 7873, section 5.2.2).
func isValidCookieLength(length int) bool {
	server := length - clientCookieSize
	return server == 0 || (server >= minServerCookieSize && server <= maxServerCookieSize)
}

// verify checks the cookie of a query. Unless it returns cookieNone, it stores the cookie for the
// response in reply: the client cookie followed by a server cookie, which is renewed if necessary.
// now is in Unix seconds.
func (s *CookieSecrets) verify(reply *[fullCookieSize]byte, cookie []byte, from *querySource, now uint32) cookieState {
	if len(cookie) == 0 || from.addressLen == 0 || s == nil || s.Current == (CookieSecret{}) {
		return cookieNone
	}
	state := cookieClientOnly
	if len(cookie) > clientCookieSize {
		state = cookieInvalid
	}
	if len(cookie) == fullCookieSize && cookie[clientCookieSize] == cookieVersion {
		issuedAt := binary.BigEndian.Uint32(cookie[clientCookieSize+4:])
		age := int32(now - issuedAt) // serial number arithmetic (RFC 1982); the timestamp wraps in 2106
		got := binary.LittleEndian.Uint64(cookie[fullCookieSize-8:])
		switch {
		case age > maxCookieAge || age < -maxCookieClockSkew:
		case got == s.Current.hash(cookie, from):
			state = cookieValid
			if age <= cookieRenewAge {
				copy(reply[:], cookie)
				return state
			}
		case s.Previous != CookieSecret{} && got == s.Previous.hash(cookie, from):
			state = cookieValid
		}
	}
	*reply = [fullCookieSize]byte{clientCookieSize: cookieVersion}
	copy(reply[:clientCookieSize], cookie)
	binary.BigEndian.PutUint32(reply[12:], now)
	binary.LittleEndian.PutUint64(reply[fullCookieSize-8:], s.Current.hash(reply[:], from))
	return state
}

// hash returns the hash field of a server cookie. It covers the client cookie, version, reserved
// bytes, timestamp and client address (RFC 9018, section 4.4).
func (s *CookieSecret) hash(cookie []byte, from *querySource) uint64 {
	const prefixSize = clientCookieSize + 8
	var input [prefixSize + 16]byte
	copy(input[:prefixSize], cookie)
	copy(input[prefixSize:], from.address[:from.addressLen])
	return sipHash(s, input[:prefixSize+from.addressLen])
}

// sipHash returns the 64-bit SipHash-2-4 of data.
func sipHash(key *CookieSecret, data []byte) uint64 {
	k0 := binary.LittleEndian.Uint64(key[:])
	k1 := binary.LittleEndian.Uint64(key[8:])
	v0 := k0 ^ 0x736f6d6570736575
	v1 := k1 ^ 0x646f72616e646f6d
	v2 := k0 ^ 0x6c7967656e657261
	v3 := k1 ^ 0x7465646279746573
	last := uint64(len(data)) << 56
	for ; len(data) >= 8; data = data[8:] {
		word := binary.LittleEndian.Uint64(data)
		v3 ^= word
		v0, v1, v2, v3 = sipRound(sipRound(v0, v1, v2, v3))
		v0 ^= word
	}
	for i, c := range data {
		last |= uint64(c) << (8 * i)
	}
	v3 ^= last
	v0, v1, v2, v3 = sipRound(sipRound(v0, v1, v2, v3))
	v0 ^= last
	v2 ^= 0xff
	for range 4 {
		v0, v1, v2, v3 = sipRound(v0, v1, v2, v3)
	}
	return v0 ^ v1 ^ v2 ^ v3
}

// sipRound performs one SipHash round. It passes the state by value to keep it in registers.
func sipRound(v0, v1, v2, v3 uint64) (uint64, uint64, uint64, uint64) {
	v0 += v1
	v2 += v3
	v1 = bits.RotateLeft64(v1, 13) ^ v0
	v3 = bits.RotateLeft64(v3, 16) ^ v2
	v0 = bits.RotateLeft64(v0, 32)
	v2 += v1
	v0 += v3
	v1 = bits.RotateLeft64(v1, 17) ^ v2
	v3 = bits.RotateLeft64(v3, 21) ^ v0
	v2 = bits.RotateLeft64(v2, 32)
	return v0, v1, v2, v3
}
