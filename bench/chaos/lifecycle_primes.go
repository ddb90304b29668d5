package main

import (
	"crypto/rand"
	"errors"
	"math/big"
	"os"
	"strings"
	"sync"
)

// writePrimes writes count primes to path, unless the file already exists. The nodes combine them
// into RSA keys: 500 primes are enough for 100,000 keys.
func writePrimes(path string, count int) error {
	if _, err := os.Stat(path); err == nil {
		return nil
	}
	lines := make([]string, count)
	errs := make([]error, 2)
	var wg sync.WaitGroup
	for worker := range 2 {
		wg.Go(func() {
			for i := worker; i < count && errs[worker] == nil; i += 2 {
				p, err := generateRSAPrime()
				errs[worker] = err
				lines[i] = p.Text(16)
			}
		})
	}
	wg.Wait()
	if err := errors.Join(errs...); err != nil {
		return err
	}
	return os.WriteFile(path, []byte(strings.Join(lines, "\n")), 0o600)
}

// generateRSAPrime returns a 1024-bit prime that is usable with the public exponent 65537.
func generateRSAPrime() (*big.Int, error) {
	for {
		p, err := rand.Prime(rand.Reader, 1024)
		if err != nil {
			return new(big.Int), err
		}
		if new(big.Int).Mod(new(big.Int).Sub(p, big.NewInt(1)), big.NewInt(65537)).Sign() != 0 {
			return p, nil
		}
	}
}
