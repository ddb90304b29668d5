package main

import (
	"cmp"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"strings"
	"time"

	"go.etcd.io/bbolt"
)

// A table maps strings to values, which it stores as JSON.
type table[T any] string

const (
	signUps    table[signUp]     = "signups"    // by the ID that the tenant will get
	customers  table[customer]   = "customers"  // by tenant ID
	queue      table[email]      = "queue"      // by message ID
	receipts   table[receipt]    = "receipts"   // by message ID
	suppressed table[reportKind] = "suppressed" // by suppressionKey
	inbox      table[string]     = "inbox"      // the operator's mail, by time of arrival
	seen       table[time.Time]  = "seen"       // see isFirst
	responses  table[[]byte]     = "responses"  // the HTTP cache, by URL
	secrets    table[string]     = "secrets"
)

type store struct {
	*bbolt.DB
	tokenKey string
}

func openStore(file string) (*store, error) {
	db, err := bbolt.Open(file, 0o600, &bbolt.Options{Timeout: time.Second})
	if err != nil {
		return nil, err
	}
	s := &store{DB: db}
	return s, s.update(func(tx *txn) error {
		key, _ := secrets.get(tx, "tokens")
		s.tokenKey = cmp.Or(key, rand.Text())
		secrets.put(tx, "tokens", s.tokenKey)
		return nil
	})
}

// A txn is a transaction. It remembers its first error, and then does not commit.
type txn struct {
	*bbolt.Tx
	err error
}

func (tx *txn) check(err error) bool {
	tx.err = cmp.Or(tx.err, err)
	return err == nil
}

func (s *store) update(f func(*txn) error) error { return s.Update(withTxn(f)) }
func (s *store) view(f func(*txn) error) error   { return s.View(withTxn(f)) }

func withTxn(f func(*txn) error) func(*bbolt.Tx) error {
	return func(inner *bbolt.Tx) error {
		tx := &txn{Tx: inner}
		tx.check(f(tx))
		return tx.err
	}
}

// load returns the value of key, or the zero value, in a transaction of its own.
func (t table[T]) load(s *store, key string) (v T, err error) {
	err = s.view(func(tx *txn) error {
		v, _ = t.get(tx, key)
		return nil
	})
	return v, err
}

func (t table[T]) get(tx *txn, key string) (v T, ok bool) {
	if b := tx.Bucket([]byte(t)); b != nil {
		data := b.Get([]byte(key))
		ok = data != nil && tx.check(json.Unmarshal(data, &v))
	}
	return v, ok
}

// keys returns the keys in ascending order.
func (t table[T]) keys(tx *txn) (keys []string) {
	if b := tx.Bucket([]byte(t)); b != nil {
		c := b.Cursor()
		for key, _ := c.First(); key != nil; key, _ = c.Next() {
			keys = append(keys, string(key))
		}
	}
	return keys
}

func (t table[T]) all(tx *txn) map[string]T {
	rows := map[string]T{}
	for _, key := range t.keys(tx) {
		rows[key], _ = t.get(tx, key)
	}
	return rows
}

func (t table[T]) put(tx *txn, key string, v T) {
	data, err := json.Marshal(v)
	tx.check(err)
	if b, err := tx.CreateBucketIfNotExists([]byte(t)); tx.check(err) {
		tx.check(b.Put([]byte(key), data))
	}
}

func (t table[T]) delete(tx *txn, key string) {
	if b := tx.Bucket([]byte(t)); b != nil {
		tx.check(b.Delete([]byte(key)))
	}
}

// isFirst reports whether key is new, and then remembers it for the given time.
func isFirst(tx *txn, key string, remember time.Duration) bool {
	if expires, _ := seen.get(tx, key); time.Now().Before(expires) {
		return false
	}
	seen.put(tx, key, time.Now().Add(remember))
	return true
}

func deleteExpired(tx *txn) error {
	for key, expires := range seen.all(tx) {
		if time.Now().After(expires) {
			seen.delete(tx, key)
		}
	}
	for id, s := range signUps.all(tx) {
		if time.Now().After(s.Expires) {
			signUps.delete(tx, id)
		}
	}
	for id, r := range receipts.all(tx) {
		if time.Now().After(r.Expires) {
			receipts.delete(tx, id)
		}
	}
	return nil
}

// newID returns a random ID in lower case, because some mail servers change the case of addresses.
func newID() string { return strings.ToLower(rand.Text()[:16]) }

// token returns id with a proof that this program issued it for the given purpose. It fits into the
// local part of an address.
func (s *store) token(purpose, id string) string {
	mac := hmac.New(sha256.New, []byte(s.tokenKey))
	mac.Write([]byte(purpose + " " + id))
	return fmt.Sprintf("%s.%x", id, mac.Sum(nil)[:16])
}

// verifyToken returns the ID in token, and reports whether the token is valid for purpose.
func (s *store) verifyToken(purpose, token string) (id string, ok bool) {
	id, _, _ = strings.Cut(token, ".")
	return id, hmac.Equal([]byte(token), []byte(s.token(purpose, id)))
}
