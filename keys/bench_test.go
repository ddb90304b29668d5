package keys

import "testing"

// BenchmarkDecodeRing measures the cost of reading one domain's keys.
func BenchmarkDecodeRing(b *testing.B) {
	r, err := NewRing(UniqueSelectors, 0, testTime, []Material{testMaterial(1, RSA2048, "2611-aaaaaa")}, []Material{testMaterial(2, RSA2048, "2611-bbbbbb")})
	if err != nil {
		b.Fatal(err)
	}
	encoded := string(r.AppendEncoded(nil))
	payload := "v=DKIM1; k=rsa; p=key"
	b.ReportAllocs()
	for b.Loop() {
		if _, err := DecodeRing(encoded, func(string) string { return payload }); err != nil {
			b.Fatal(err)
		}
	}
}
