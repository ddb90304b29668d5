package connector

import (
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"hash/fnv"
	"sync"
)

var errDown = errors.New("connection refused")

// testKeys returns a shared set of private keys, because generating one takes a few milliseconds.
var testKeys = sync.OnceValue(func() (pems []string) {
	const minRSABits = 1024 // the smallest size that Go accepts
	for range 16 {
		key, err := rsa.GenerateKey(rand.Reader, minRSABits)
		if err != nil {
			panic(err)
		}
		der, err := x509.MarshalPKCS8PrivateKey(key)
		if err != nil {
			panic(err)
		}
		pems = append(pems, string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der})))
	}
	return pems
})

// testKey returns the PEM private key that tests use for a selector.
func testKey(domain, selector string) string {
	h := fnv.New32a()
	h.Write([]byte(selector + "._domainkey." + domain))
	return testKeys()[h.Sum32()%uint32(len(testKeys()))]
}
