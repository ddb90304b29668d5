package keys_test

import (
	"crypto/rand"
	"fmt"
	"log"

	"authd/keys"
	"authd/keys/keystest"
)

// This example follows a domain's first key through its life cycle, by applying each step when it
// is due.
func ExampleRing() {
	const hour, day = 3600, 24 * 3600
	timing := keys.DefaultTiming()
	ring := keys.Ring{Slots: []keys.Slot{{Selector: "k1"}, {Selector: "k2"}, {Selector: "k3"}}}
	facts := keys.Facts{Reach: []keys.Reach{keys.Reachable, keys.Reachable, keys.Reachable}}
	for facts.Now = hour; facts.Now < 120*day; facts.Now += hour {
		caughtUp := keys.Mark{At: facts.Now, UpTo: facts.Now}
		facts.Servers = facts.Servers.Add(caughtUp, timing.Cache)
		facts.RotateBefore = facts.Now - 90*day
		if step, ok := ring.Next(&facts, timing); ok {
			ring.Apply(step, keys.Key{}, facts.Now)
			fmt.Println("day", facts.Now/day, ring.Slots[step.Slot].Selector, step.To)
		}
	}
	// Output:
	// day 0 k1 standby
	// day 0 k1 active
	// day 0 k2 standby
	// day 90 k2 active
	// day 90 k3 standby
	// day 112 k1 empty
}

func ExampleParseRecord() {
	key, err := keys.ParseRecord("k=ed25519; n=from RFC 8463; p=11qYAYKxCrfVS/7TyWQHOg7hcvPapiMlrwIaaPcHURo=")
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(key.Algorithm)
	fmt.Println(key.Payload())

	_, err = keys.ParseRecord("v=DKIM1; p=")
	fmt.Println(err)
	// Output:
	// ed25519
	// v=DKIM1; k=ed25519; p=11qYAYKxCrfVS/7TyWQHOg7hcvPapiMlrwIaaPcHURo=
	// reading key record: key record is revoked: p= is empty
}

// A sealed private key opens only for the domain and the public key that it was sealed for.
func ExampleKEKStore() {
	var kek [32]byte
	rand.Read(kek[:])
	store := keystest.NewKEKs(kek)

	pair, err := keys.Generate(rand.Reader, keys.Ed25519)
	if err != nil {
		log.Fatal(err)
	}
	binding := keys.Key{Payload: pair.Payload()}.Binding("domain-1")
	sealed, err := store.Seal(rand.Reader, binding, pair.CompactPrivateKey())
	if err != nil {
		log.Fatal(err)
	}
	for _, owner := range []string{"domain-1", "domain-2"} {
		binding.Owner = owner
		_, err := store.Open(binding, sealed)
		fmt.Println(owner, "opens the key:", err == nil)
	}
	// Output:
	// domain-1 opens the key: true
	// domain-2 opens the key: false
}
