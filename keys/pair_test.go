package keys

import (
	"bytes"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/asn1"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"log/slog"
	"math/big"
	"strings"
	"testing"

	"authd/internal/testenv"
)

func mustGenerate(t testing.TB, a Algorithm) *Pair {
	t.Helper()
	p, err := Generate(rand.Reader, a)
	if err != nil {
		t.Fatal(err)
	}
	return p
}

func TestSelfTestDetectsMismatchedPublicKey(t *testing.T) {
	for _, a := range []Algorithm{RSA, Ed25519} {
		p, other := mustGenerate(t, a), mustGenerate(t, a)
		p.payload = other.payload
		if err := p.SelfTest(); err == nil {
			t.Errorf("%s: SelfTest succeeded with another pair's public key, want an error", a)
		}
	}
}

func TestCompactPrivateKeyRoundTrip(t *testing.T) {
	for _, a := range []Algorithm{RSA, Ed25519} {
		p := mustGenerate(t, a)
		compact := p.CompactPrivateKey()
		again, err := PairFromCompactKey(p.Payload(), compact)
		if err != nil {
			t.Fatal(err)
		}
		if !bytes.Equal(again.PKCS8(), p.PKCS8()) {
			t.Errorf("%s: PairFromCompactKey returned a different key, want the original", a)
		}
		if again.SeedBase64() != p.SeedBase64() || (p.SeedBase64() == "") != (a == RSA) {
			t.Errorf("%s: SeedBase64() = %q before and %q after the round trip, want equal, and empty only for RSA",
				a, p.SeedBase64(), again.SeedBase64())
		}
		if want := map[Algorithm]int{RSA: 128, Ed25519: 32}[a]; len(compact) != want {
			t.Errorf("%s: compact form has %d bytes, want %d", a, len(compact), want)
		}
		if _, err := PairFromCompactKey(mustGenerate(t, a).Payload(), compact); err == nil {
			t.Errorf("%s: PairFromCompactKey accepted another pair's public key, want an error", a)
		}
		for _, broken := range [][]byte{nil, {0}, {1}, compact[1:], append(bytes.Clone(compact), 0)} {
			if _, err := PairFromCompactKey(p.Payload(), broken); err == nil {
				t.Errorf("%s: PairFromCompactKey accepted an invalid compact key of %d bytes, want an error",
					a, len(broken))
			}
		}
	}
}

func TestPEMRoundTrip(t *testing.T) {
	for _, a := range []Algorithm{RSA, Ed25519} {
		p := mustGenerate(t, a)
		texts := [][]byte{p.PKCS8(), append(p.PKCS8(), " \n\n"...)}
		if a == RSA {
			texts = append(texts, pem.EncodeToMemory(&pem.Block{
				Type:  "RSA PRIVATE KEY",
				Bytes: x509.MarshalPKCS1PrivateKey(p.private().rsa),
			}))
		}
		for _, text := range texts {
			again, err := ParsePrivate(string(text))
			if err != nil {
				t.Fatal(err)
			}
			if again.Payload() != p.Payload() || !bytes.Equal(again.CompactPrivateKey(), p.CompactPrivateKey()) {
				t.Errorf("%s: ParsePrivate returned a different key, want the original", a)
			}
		}
	}
}

func TestImportedKeyOf4096BitsSigns(t *testing.T) {
	testenv.MarkSlow(t)
	p := importedRSAPair(t, 4096)
	if err := p.SelfTest(); err != nil {
		t.Error(err)
	}
	if p.Algorithm() != RSA || p.public.rsa.N.BitLen() != 4096 {
		t.Errorf("imported key is %s with %d bits, want rsa with 4096 bits", p.Algorithm(), p.public.rsa.N.BitLen())
	}
	again, err := PairFromCompactKey(p.Payload(), p.CompactPrivateKey())
	if err != nil {
		t.Fatal(err)
	}
	if again.Payload() != p.Payload() {
		t.Error("PairFromCompactKey returned a different key, want the original")
	}
}

func importedRSAPair(t *testing.T, bits int) *Pair {
	t.Helper()
	key, err := rsa.GenerateKey(rand.Reader, bits)
	if err != nil {
		t.Fatal(err)
	}
	p, err := ParsePrivate(string(pem.EncodeToMemory(&pem.Block{
		Type:  "RSA PRIVATE KEY",
		Bytes: x509.MarshalPKCS1PrivateKey(key),
	})))
	if err != nil {
		t.Fatal(err)
	}
	return p
}

// encodePKCS1 returns a PEM private key with the given components, even ones that crypto/x509 would
// reject.
func encodePKCS1(t *testing.T, n, e, d, p, q *big.Int) []byte {
	t.Helper()
	one := big.NewInt(1)
	mod := func(x, m *big.Int) *big.Int {
		if m.Cmp(one) == 0 {
			return one
		}
		return new(big.Int).Mod(x, new(big.Int).Sub(m, one))
	}
	inverse := new(big.Int).ModInverse(q, p)
	if inverse == nil {
		inverse = one
	}
	der, err := asn1.Marshal(struct {
		Version                   int
		N, E, D, P, Q, DP, DQ, QI *big.Int
	}{0, n, e, d, p, q, mod(d, p), mod(d, q), inverse})
	if err != nil {
		t.Fatal(err)
	}
	return pem.EncodeToMemory(&pem.Block{Type: "RSA PRIVATE KEY", Bytes: der})
}

// pkcs1FromPrimes returns a PEM private key that is consistent with the given primes, however weak
// they are.
func pkcs1FromPrimes(t *testing.T, p, q *big.Int) []byte {
	t.Helper()
	e, one := big.NewInt(65537), big.NewInt(1)
	phi := new(big.Int).Mul(new(big.Int).Sub(p, one), new(big.Int).Sub(q, one))
	d := new(big.Int).ModInverse(e, phi)
	if d == nil {
		d = one
	}
	return encodePKCS1(t, new(big.Int).Mul(p, q), e, d, p, q)
}

func randomPrime(t *testing.T, bits int) *big.Int {
	t.Helper()
	p, err := rand.Prime(rand.Reader, bits)
	if err != nil {
		t.Fatal(err)
	}
	return p
}

// nextPrime returns a prime just above n.
func nextPrime(n *big.Int) *big.Int {
	p := new(big.Int).SetBit(n, 0, 1)
	for p.Add(p, big.NewInt(2)); !p.ProbablyPrime(10); {
		p.Add(p, big.NewInt(2))
	}
	return p
}

// rocaPrime returns a prime with the ROCA fingerprint: it is a power of 65537 modulo the product of
// [rocaPrimes].
func rocaPrime(t *testing.T, bits int) *big.Int {
	t.Helper()
	product := big.NewInt(2)
	for _, p := range rocaPrimes {
		product.Mul(product, big.NewInt(p))
	}
	p := new(big.Int).Exp(big.NewInt(65537), randomPrime(t, 40), product)
	top := new(big.Int).Lsh(big.NewInt(3), uint(bits-2)) // with the top two bits set, the modulus has exactly 2*bits bits
	top.Add(top, new(big.Int).Lsh(randomPrime(t, 256), uint(bits-512)))
	p.Add(p, top.Sub(top, new(big.Int).Mod(top, product)))
	for !p.ProbablyPrime(5) {
		p.Add(p, product)
	}
	return p
}

func TestParsePrivateRejectsWeakOrUnsupportedKeys(t *testing.T) {
	valid := mustGenerate(t, RSA).private().rsa
	other := mustGenerate(t, RSA).private().rsa
	p, q := valid.Primes[0], valid.Primes[1]
	n := valid.N
	e := big.NewInt(65537)
	d := valid.D
	ec, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	ecDER, err := x509.MarshalPKCS8PrivateKey(ec)
	if err != nil {
		t.Fatal(err)
	}
	block := func(kind string, der []byte) []byte {
		return pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der})
	}
	good := encodePKCS1(t, n, e, d, p, q)
	composite := new(big.Int).Mul(randomPrime(t, 513), randomPrime(t, 512))
	for name, tt := range map[string]struct {
		text []byte
		want string
	}{
		"empty":            {nil, "input is empty"},
		"no PEM":           {[]byte("MIIEvQ"), "PEM or base64"},
		"oversize":         {bytes.Repeat([]byte("a"), maxKeyTextSize+1), "at most 16384"},
		"two keys":         {append(bytes.Clone(good), mustGenerate(t, Ed25519).PKCS8()...), "import them separately"},
		"public key":       {block("PUBLIC KEY", []byte{1}), `type "PUBLIC KEY"`},
		"openssh":          {block("OPENSSH PRIVATE KEY", []byte{1}), "OPENSSH"},
		"encrypted PKCS 8": {block("ENCRYPTED PRIVATE KEY", []byte{1}), "decrypt it first"},
		"encrypted PKCS 1": {pem.EncodeToMemory(&pem.Block{Type: "RSA PRIVATE KEY",
			Headers: map[string]string{"Proc-Type": "4,ENCRYPTED"}, Bytes: []byte{1}}), "decrypt it first"},
		"elliptic curve": {block("PRIVATE KEY", ecDER), "input is an EC key"},
		"garbage PKCS 8": {block("PRIVATE KEY", []byte{1, 2, 3}), "PKCS #8"},
		"garbage PKCS 1": {block("RSA PRIVATE KEY", []byte{0x30, 0}), "PKCS #1"},
		"1023 bits": {encodePKCS1(t, new(big.Int).SetBit(new(big.Int), 1022, 1), e, d, p, q),
			"1023 bits, at least 1024"},
		"4097 bits": {encodePKCS1(t, new(big.Int).SetBit(new(big.Int), 4096, 1), e, d, p, q),
			"4097 bits, at most 4096"},
		"exponent 3":    {encodePKCS1(t, n, big.NewInt(3), d, p, q), "exponent 3, want an odd number from 65537"},
		"exponent even": {encodePKCS1(t, n, big.NewInt(65538), d, p, q), "exponent 65538, want an odd number"},
		"exponent huge": {encodePKCS1(t, n, new(big.Int).Lsh(e, 40), d, p, q),
			"want an odd number from 65537 to 2147483647"},
		"negative exponent": {encodePKCS1(t, n, big.NewInt(-65537), d, p, q), "exponent -65537"},
		"negative modulus":  {encodePKCS1(t, new(big.Int).Neg(n), e, d, p, q), "rsa key has 2048 bits"},
		"even modulus":      {encodePKCS1(t, new(big.Int).SetBit(n, 0, 0), e, d, p, q), "modulus is even"},
		"small factor": {encodePKCS1(t, new(big.Int).Mul(big.NewInt(1999), randomPrime(t, 2040)), e, d, p, q),
			"divisible by 1999"},
		"primes equal": {pkcs1FromPrimes(t, p, p), "too close together"},
		"primes close": {pkcs1FromPrimes(t, p, nextPrime(p)), "too close together"},
		"other primes": {encodePKCS1(t, n, e, d, other.Primes[0], other.Primes[1]),
			"do not multiply to the modulus"},
		"other exponent":  {encodePKCS1(t, n, e, other.D, p, q), "private exponent belongs to another key"},
		"prime and 1":     {encodePKCS1(t, n, e, d, n, big.NewInt(1)), "not prime"},
		"composite prime": {encodePKCS1(t, new(big.Int).Mul(composite, p), e, d, composite, p), "not prime"},
		// Only a signature shows that these are wrong.
		"consistent with a composite p": {pkcs1FromPrimes(t, composite, p), "not prime"},
		"consistent with a composite q": {pkcs1FromPrimes(t, p, composite), "not prime"},

		"negative primes": {encodePKCS1(t, n, e, d, new(big.Int).Neg(p), new(big.Int).Neg(q)), "do not multiply"},
		"infineon":        {pkcs1FromPrimes(t, rocaPrime(t, 1024), rocaPrime(t, 1024)), "ROCA"},
		"short ed25519":   {block("PRIVATE KEY", shortEd25519DER(t)), "ed25519 seed of 31 bytes"},
		"trailing bytes":  {block("PRIVATE KEY", append(bytes.Clone(ecDER), 0)), "1 trailing bytes"},
	} {
		t.Run(name, func(t *testing.T) {
			_, err := ParsePrivate(string(tt.text))
			if err == nil {
				t.Fatal("ParsePrivate succeeded, want an error")
			}
			if !strings.Contains(err.Error(), tt.want) {
				t.Errorf("ParsePrivate() = %q, want an error containing %q", err, tt.want)
			}
		})
	}
	if _, err := ParsePrivate(string(good)); err != nil {
		t.Errorf("ParsePrivate(valid key) = %v, want nil", err)
	}
}

func shortEd25519DER(t *testing.T) []byte {
	t.Helper()
	seed, err := asn1.Marshal(make([]byte, 31))
	if err != nil {
		t.Fatal(err)
	}
	der, err := asn1.Marshal(struct {
		Version    int
		Algorithm  struct{ OID asn1.ObjectIdentifier }
		PrivateKey []byte
	}{0, struct{ OID asn1.ObjectIdentifier }{oidEd25519}, seed})
	if err != nil {
		t.Fatal(err)
	}
	return der
}

// A secretsHolder holds secrets in exported fields and in unexported ones, where fmt cannot call
// their methods.
type secretsHolder struct {
	ExportedPointer *Pair
	ExportedValue   Pair
	unexportedValue Pair
	keks            KEKStore
}

func TestPrivateKeysAreNeverPrinted(t *testing.T) {
	var kek [kekSize]byte
	if _, err := rand.Read(kek[:]); err != nil {
		t.Fatal(err)
	}
	keks := newMemoryKEKs(kek)
	for _, a := range []Algorithm{RSA, Ed25519} {
		p := mustGenerate(t, a)
		var secrets []string
		forms := [][]byte{p.CompactPrivateKey(), kek[:]}
		if a == RSA {
			forms = append(forms, p.private().rsa.D.Bytes(), p.private().rsa.Primes[1].Bytes())
		}
		for _, b := range forms {
			list := fmt.Sprint(b)
			secrets = append(secrets, hex.EncodeToString(b), new(big.Int).SetBytes(b).String(), list[1:len(list)-1],
				base64.StdEncoding.EncodeToString(b)[:40],
				strings.Trim(fmt.Sprintf("%#v", b), "[]byte{}")[:40], string(b))
		}
		var out bytes.Buffer
		for _, value := range []any{p, *p, secretsHolder{p, *p, *p, keks},
			&secretsHolder{p, *p, *p, keks}, []*Pair{p}, map[string]Pair{"p": *p}, keks} {
			for _, verb := range []string{"%v", "%+v", "%#v", "%s", "%q", "%x", "%X", "%d", "%t", "%p"} {
				fmt.Fprintf(&out, verb+"\n", value)
			}
			for _, logger := range []*slog.Logger{slog.New(slog.NewTextHandler(&out, nil)),
				slog.New(slog.NewJSONHandler(&out, nil))} {
				logger.Info("a pair", "pair", value)
			}
			text, err := json.Marshal(value)
			if err != nil {
				t.Fatal(err)
			}
			out.Write(text)
		}
		if !strings.Contains(out.String(), p.Payload()) {
			t.Errorf("%s: output lacks the public key, want it printed", a)
		}
		for _, secret := range secrets {
			if strings.Contains(out.String(), secret) || strings.Contains(out.String(), strings.ToUpper(secret)) {
				t.Errorf("%s: output contains the secret %.20q…, want it hidden", a, secret)
			}
		}
	}
}

func TestParseAlgorithmAcceptsOnlyAPINames(t *testing.T) {
	for _, a := range []Algorithm{RSA, Ed25519} {
		got, err := ParseAlgorithm(a.String())
		if err != nil || got != a {
			t.Errorf("ParseAlgorithm(%s) = %s, %v; want the same algorithm", a, got, err)
		}
	}
	for _, text := range []string{"", "rsa2048", "RSA", "rsa1024", "ed448"} {
		if a, err := ParseAlgorithm(text); err == nil {
			t.Errorf("ParseAlgorithm(%q) = %s, want an error", text, a)
		}
	}
	if _, err := Generate(rand.Reader, 7); err == nil {
		t.Error("Generate succeeded for algorithm 7, want an error")
	}
}

func TestGenerateEd25519ReadsRandomSource(t *testing.T) {
	seed := bytes.Repeat([]byte{7}, ed25519.SeedSize)
	p, err := Generate(bytes.NewReader(seed), Ed25519)
	if err != nil {
		t.Fatal(err)
	}
	if !bytes.Equal(p.CompactPrivateKey(), seed) {
		t.Errorf("CompactPrivateKey() = %x, want the seed %x", p.CompactPrivateKey(), seed)
	}
	if _, err := Generate(bytes.NewReader(seed[1:]), Ed25519); err == nil {
		t.Error("Generate succeeded with a short random source, want an error")
	}
}

func TestMultiPrimeKeysAndHugeExponentsAreRejected(t *testing.T) {
	var key pkcs1Key
	block, _ := pem.Decode(pkcs1FromPrimes(t, big.NewInt(65539), big.NewInt(65543)))
	if err := unmarshalExactDER(block.Bytes, &key); err != nil {
		t.Fatal(err)
	}
	key.Version = 1
	der, err := asn1.Marshal(struct {
		Version                   int
		N, E, D, P, Q, DP, DQ, QI *big.Int
	}{1, key.N, key.E, key.D, key.P, key.Q, key.DP, key.DQ, key.Coefficient})
	if err != nil {
		t.Fatal(err)
	}
	text := pem.EncodeToMemory(&pem.Block{Type: "RSA PRIVATE KEY", Bytes: der})
	if _, err := ParsePrivate(string(text)); err == nil || !strings.Contains(err.Error(), "more than two primes") {
		t.Errorf("ParsePrivate(multi-prime key) = %v, want an error about more than two primes", err)
	}
	n := new(big.Int).Sub(new(big.Int).Lsh(big.NewInt(1), 2048), big.NewInt(1))
	if err := checkRSAPublic(n, big.NewInt(maxRSAExponent+2)); err == nil ||
		!strings.Contains(err.Error(), "exponent") {
		t.Errorf("checkRSAPublic(huge exponent) = %v, want an error about the exponent", err)
	}
}

// The oracle gets only the primes and exponents, and derives the rest by itself.
func TestPKCS8MatchesStandardLibrary(t *testing.T) {
	generated := mustGenerate(t, RSA)
	pairs := []*Pair{generated}
	for _, prime := range generated.private().rsa.Primes {
		restored, err := PairFromCompactKey(generated.Payload(), prime.Bytes())
		if err != nil {
			t.Fatal(err)
		}
		pairs = append(pairs, restored)
	}
	for i, p := range pairs {
		key := p.private().rsa
		der, err := x509.MarshalPKCS8PrivateKey(&rsa.PrivateKey{PublicKey: key.PublicKey, D: key.D, Primes: key.Primes})
		if err != nil || !bytes.Equal(p.PKCS8(), pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der})) {
			t.Errorf("pair %d: PKCS8() differs from the encoding by crypto/x509 (error %v)", i, err)
		}
		if err := p.SelfTest(); err != nil {
			t.Errorf("pair %d: SelfTest() = %v, want nil", i, err)
		}
	}
}
