package keys_test

import (
	"crypto/rand"
	"fmt"
	"log"
	"time"

	"authd/keys"
)

// This example follows a domain's first key through its life cycle, by applying each step when it
// is due.
func ExampleRing() {
	const day = 24 * 60 * 60
	// Real material comes from a Pair and a KEKStore. A ring does not look inside it.
	newMaterial := func(id uint32) keys.Material {
		return keys.Material{
			SealedForKeyID: id, Algorithm: keys.RSA2048, Selector: fmt.Sprint("s", id),
			SealedPrivateKey: []byte("sealed private key"), Payload: fmt.Sprint("v=DKIM1; p=key", id),
		}
	}
	policy := keys.DefaultPolicy()
	start := time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC).Unix()
	ring, err := keys.NewRing(keys.UniqueSelectors, 0, start, []keys.Material{newMaterial(1)}, nil)
	if err != nil {
		log.Fatal(err)
	}
	now := start
	for ring.Keys[0].ID == 1 { // until the first key is removed
		step, due, _ := ring.NextStep(policy)
		now = max(now, due)
		var material *keys.Material
		switch step.Kind {
		case keys.StepPublish:
			material = new(newMaterial(ring.NextID))
		case keys.StepRevoke:
			step.Usage = &keys.RetiredKeyUsage{AllNodesReported: true, SignersSwitched: true} // no node saw the key in use
		}
		ring, err = ring.ApplyStep(step, now, policy, material)
		if err != nil {
			log.Fatal(err)
		}
		fmt.Printf("day %d, %s:", (now-start)/day, step.Kind)
		for _, k := range ring.Keys {
			fmt.Printf(" %s=%s", k.Selector, k.Stage)
		}
		fmt.Println()
	}
	// Output:
	// day 0, publish: s1=active s2=standby
	// day 0, confirm: s1=active s2=standby
	// day 90, activate: s1=retired s2=active
	// day 90, publish: s1=retired s2=active s3=standby
	// day 90, confirm: s1=retired s2=active s3=standby
	// day 112, revoke: s1=revoked s2=active s3=standby
	// day 142, delete: s2=active s3=standby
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

// A sealed private key opens only for the domain, selector and key ID that it was sealed for.
func ExampleKEKStore() {
	var kek [32]byte
	rand.Read(kek[:])
	store := keys.NewMemoryKEKs(kek)

	pair, err := keys.Generate(rand.Reader, keys.Ed25519)
	if err != nil {
		log.Fatal(err)
	}
	binding := keys.SealBinding{Owner: "domain-1", Selector: "s1", KeyID: 1}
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
