package keys

import (
	"bytes"
	"errors"
	"fmt"
	"math/big"

	"filippo.io/edwards25519"
)

// smallFactorBound is the limit for trial division of an RSA modulus. Broken generators produce
// small factors, and the test takes only microseconds.
const smallFactorBound = 2000

// checkRSAPublic returns an error if the public key with modulus n and exponent e is unsupported or
// known to be weak.
func checkRSAPublic(n, e *big.Int) error {
	if err := checkRSASupported(n, e); err != nil {
		return err
	}
	return checkRSAModulus(n)
}

// checkRSASupported returns an error unless the size of n, and e, are within the limits.
func checkRSASupported(n, e *big.Int) error {
	if n.Sign() <= 0 || n.BitLen() < minRSABits {
		return fmt.Errorf("rsa key has %d bits, at least %d are required: generate a new one", n.BitLen(), minRSABits)
	}
	if n.BitLen() > maxRSABits {
		return fmt.Errorf("rsa key has %d bits, at most %d are supported: generate a new one", n.BitLen(), maxRSABits)
	}
	if e.Cmp(big.NewInt(minRSAExponent)) < 0 || e.Cmp(big.NewInt(maxRSAExponent)) > 0 || e.Bit(0) == 0 {
		return fmt.Errorf("rsa public exponent %.60s, want an odd number from %d to %d",
			e.String(), minRSAExponent, maxRSAExponent)
	}
	if n.Bit(0) == 0 {
		return errors.New("rsa modulus is even")
	}
	return nil
}

// checkRSAModulus returns an error if n comes from a generator that is known to be broken.
func checkRSAModulus(n *big.Int) error {
	if f := findSmallFactor(n); f != 0 {
		return fmt.Errorf("rsa modulus is divisible by %d", f)
	}
	if hasROCAFingerprint(n) {
		return errors.New("rsa modulus has the ROCA vulnerability (CVE-2017-15361): generate a new key")
	}
	return nil
}

// findSmallFactor returns an odd divisor of n below smallFactorBound, or 0 if there is none.
func findSmallFactor(n *big.Int) uint64 {
	var quotient, remainder, divisor big.Int
	for f := uint64(3); f < smallFactorBound; {
		// One long division tests as many divisors as fit in a word. Trying composite odd numbers
		// too is simpler than a table of primes, and does not change the result.
		first, product := f, uint64(1)
		for f < smallFactorBound && product < 1<<52 {
			product *= f
			f += 2
		}
		quotient.QuoRem(n, divisor.SetUint64(product), &remainder) // Mod would allocate a quotient
		residue := remainder.Uint64()
		for ; first < f; first += 2 {
			if residue%first == 0 {
				return first
			}
		}
	}
	return 0
}

// rocaPrimes are the primes that fingerprint Infineon's broken generator, whose moduli are powers
// of 65537 modulo each of them (Nemec et al., The Return of Coppersmith's Attack, 2017). A sound
// modulus matches with a probability below 2^-27.
var rocaPrimes = [...]int64{3, 5, 7, 11, 13, 17, 19, 23, 29, 31, 37, 41, 43, 47, 53, 59, 61, 67, 71, 73,
	79, 83, 89, 97, 101, 103, 107, 109, 113, 127, 131, 137, 139, 149, 151, 157, 163, 167}

func hasROCAFingerprint(n *big.Int) bool {
	var remainder big.Int
	for _, p := range rocaPrimes {
		if !isPowerOf65537(remainder.Mod(n, big.NewInt(p)).Int64(), p) {
			return false
		}
	}
	return true
}

func isPowerOf65537(residue, p int64) bool {
	power := int64(1)
	for range p {
		// The powers repeat after at most p-1 steps.
		if power == residue {
			return true
		}
		power = power * (65537 % p) % p
	}
	return false
}

// checkRSAPrivate returns an error unless the product of p and q is n, and they are too far apart for
// Fermat's factorization method.
func checkRSAPrivate(n, p, q *big.Int) error {
	if p.Sign() <= 0 || q.Sign() <= 0 || new(big.Int).Mul(p, q).Cmp(n) != 0 {
		return errors.New("rsa private and public keys do not match: the primes do not multiply to the modulus")
	}
	// FIPS 186-5, appendix A.1.3, step 5.4 requires |p - q| > 2^(bits/2 - 100).
	diff := new(big.Int).Sub(p, q)
	if diff.CmpAbs(new(big.Int).Lsh(big.NewInt(1), uint(n.BitLen()/2-100))) <= 0 {
		return errors.New("rsa primes are too close together, so the key is easily factored: generate a new key")
	}
	return nil
}

// checkEd25519Point returns an error unless key is the canonical encoding of a curve point (RFC
// 8032, section 5.1.3). It also rejects points of small order, for which anyone can forge
// signatures.
func checkEd25519Point(key []byte) error {
	p, err := new(edwards25519.Point).SetBytes(key)
	if err != nil {
		return errors.New("ed25519 key is not a point of the curve")
	}
	if !bytes.Equal(p.Bytes(), key) {
		return errors.New("ed25519 key has a non-canonical encoding")
	}
	if new(edwards25519.Point).MultByCofactor(p).Equal(edwards25519.NewIdentityPoint()) == 1 {
		return errors.New("ed25519 key has small order")
	}
	return nil
}
