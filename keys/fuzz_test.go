package keys

import (
	"bytes"
	"encoding/json"
	"testing"
)

// FuzzParsePayload checks that the canonical payload of a parsed key record parses to the same key.
func FuzzParsePayload(f *testing.F) {
	f.Fuzz(func(t *testing.T, text string) {
		public, err := ParseRecord(text)
		if err != nil {
			return
		}
		again, err := ParseRecord(public.Payload())
		if err != nil {
			t.Fatalf("record %q: ParseRecord(%q) = %v, want its canonical payload to parse",
				text, public.Payload(), err)
		}
		if again.Payload() != public.Payload() || again.Algorithm != public.Algorithm {
			t.Fatalf("record %q has canonical payload %q, which parses to %q, want the same",
				text, public.Payload(), again.Payload())
		}
	})
}

// FuzzParsePrivate checks that a parsed private key signs, and can be rebuilt from its compact
// form.
func FuzzParsePrivate(f *testing.F) {
	f.Fuzz(func(t *testing.T, text string) {
		p, err := ParsePrivate(text)
		if err != nil {
			return
		}
		if err := p.SelfTest(); err != nil {
			t.Fatal(err)
		}
		again, err := PairFromCompactKey(p.Payload(), p.CompactPrivateKey())
		if err != nil {
			t.Fatal(err)
		}
		if !bytes.Equal(again.PKCS8(), p.PKCS8()) {
			t.Fatal("PairFromCompactKey returned a different key, want the original")
		}
	})
}

// FuzzReadPair checks that no output from the key generator's child can crash the parent.
func FuzzReadPair(f *testing.F) {
	var seed bytes.Buffer
	if err := writePair(&seed, mustGenerate(f, Ed25519)); err != nil {
		f.Fatal(err)
	}
	f.Add(seed.Bytes())
	f.Fuzz(func(t *testing.T, output []byte) {
		in := json.NewDecoder(bytes.NewReader(output))
		for {
			p, err := readPair(in)
			if err != nil {
				return
			}
			if p.Payload() == "" {
				t.Fatal("readPair returned a pair with an empty payload, want a public key")
			}
		}
	})
}
