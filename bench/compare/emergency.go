//go:build linux

package main

import (
	"context"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/emersion/go-msgauth/dkim"
	"github.com/miekg/dns"

	"authd/api"
	"authd/internal/apiserver/secondaryconf"
)

const (
	numSampledDomains = 200
	sampleInterval    = 10 * time.Second
	standbyScale      = 100 // measureStandbyKeys has this many times fewer domains
	secondaryAddress  = "203.0.113.53"
)

// measureEmergency compares how soon the builds generate keys, and then prints a table for each.
func measureEmergency() {
	small := *numDomains / standbyScale
	printHeader("New keys after an emergency", fmt.Sprintf("Extrapolated from %d domains", small), comparisonColumns)
	compareBuilds(generateTemplate("standby", 3, small-1, 1, "-q=1"), measureStandbyKeys)

	check(os.Setenv("AUTHD_LAB_SIGNING", "1")) // for bench/data and the lab programs
	delegated := *numDomains / 10
	template := generateTemplate("emergency", 3, *numDomains-delegated, delegated, "-q=1")
	for _, b := range builds() {
		measureSwitch(template.copyFor(b))
	}
}

// measureSwitch reports how soon three nodes switch all domains to their standbys, and how soon
// a milter follows. Until the stolen keys are revoked, the milter signs mail of a sample of the
// domains. A signature that does not verify against a node and a Knot secondary is fatal.
func measureSwitch(c *cluster) {
	c.start(c.labProgram(), "http", bothCPUs)
	client := c.clients[0]
	log.Print("the nodes run")
	knot := startSecondary(c)
	milter := startMilter(c)
	servers := append([]server{milter, knot}, c.nodes...)
	defer stop(servers...)

	sample := sampleDomains(c)
	for _, d := range sample {
		d.stolen = must(d.signAndVerify(milter))
	}
	logCPUTimes("before the emergency", servers)

	began := time.Now()
	switched := make(chan time.Duration, 1)
	go func() {
		runEmergency(client)
		switched <- time.Since(began)
	}()
	var milterTime time.Duration
	var numMessages int
	waitFor("the revocations", func() bool {
		time.Sleep(sampleInterval)
		var inDNS, inMilter int // stolen keys
		for _, d := range sample {
			if d.lookUpKey(d.stolen.name, d.nameServers[0]) == d.stolen.record {
				inDNS++
			}
			if must(d.signAndVerify(milter)) == d.stolen {
				inMilter++
			}
			numMessages++
		}
		if inMilter == 0 && milterTime == 0 {
			milterTime = time.Since(began)
		}
		log.Printf("stolen keys of the sample: %d in the milter and %d in DNS", inMilter, inDNS)
		return inDNS+inMilter == 0
	})
	logCPUTimes("at the end", servers)
	printHeader("An emergency", fmt.Sprintf("The active keys of %d domains are stolen", *numDomains), c.name)
	fmt.Printf("| Until all sign with their next keys | %.0f s |\n", (<-switched).Seconds())
	fmt.Printf("| Until the milter uses them for %d sampled domains | %.0f s |\n", len(sample), milterTime.Seconds())
	fmt.Printf("| Sampled messages until the revocations | %d |\n", numMessages)
}

func logCPUTimes(when string, servers []server) {
	for _, s := range servers {
		log.Printf("%s, %s has used %.1f s of CPU time", when, s.name, cpuTime(s.pids).Seconds())
	}
}

// startSecondary starts Knot with the configuration that authd prints, and waits until it serves
// the platform zone.
func startSecondary(c *cluster) server {
	const name = "backup1"
	client := c.clients[0]
	ctx := context.Background()
	run("ip", "address", "replace", secondaryAddress, "dev", "lo")
	must(client.SetNameserver(ctx, name, api.NameServerSettings{Addresses: []string{secondaryAddress}}))
	config := secondaryconf.Config(must(client.GetSecondaryConfig(ctx, name)))
	config.Primaries = []string{"127.0.0.1"}
	dir := must(filepath.Abs(c.dir + "/secondary"))
	check(os.Mkdir(dir, 0o700))
	local := strings.NewReplacer("127.0.0.1", "127.0.0.1@"+c.nodes[0].address,
		"    master:", "    storage: "+dir+"\n    master:")
	writeFile("secondary.conf", fmt.Sprintf("server:\n  listen: %s\n  rundir: %s\ndatabase:\n  storage: %[2]s\n%s",
		secondaryAddress, dir, local.Replace(must(config.Render("knot")))))
	knot := start("secondary", "", bothCPUs, "knotd", "-c", "secondary.conf")
	waitFor("the secondary", func() bool { return must(client.GetNameserver(ctx, name)).State == api.SecondaryServing })
	return knot
}

// startMilter starts an agent with a milter, and waits until it has all keys.
func startMilter(c *cluster) server {
	socket := must(filepath.Abs(c.dir + "/milter.sock"))
	request := api.AddTokenRequest{Role: "signer", EnforcesFrom: true}
	writeFile("milter.token", string(must(c.clients[0].AddToken(context.Background(), request)).Secret))
	writeFile("milter.toml", fmt.Sprintf("nodes = [%q]\ntoken_file = %q\nmilter.listen = [%q]\n",
		c.urls[0], "milter.token", "unix:"+socket))
	milter := start("milter", socket, bothCPUs, c.program, "agent", "run", "--config", "milter.toml")
	milter.waitForSocket()
	return milter
}

// A sampledDomain is a domain whose mail is checked during an emergency.
type sampledDomain struct {
	api.Domain
	nameServers []string     // that serve its keys; the last is a node
	stolen      publishedKey // its key before the emergency
}

// A publishedKey is the name and the text of a DKIM key record.
type publishedKey struct{ name, record string }

func sampleDomains(c *cluster) (sample []*sampledDomain) {
	client := c.clients[0]
	ctx := context.Background()
	var ids []string
	for d, err := range client.ListDomains(ctx, api.DomainFilter{AllTenants: true}) {
		check(err)
		ids = append(ids, d.ID)
	}
	for _, i := range rand.Perm(len(ids))[:min(len(ids), numSampledDomains)] {
		d := &sampledDomain{Domain: must(client.GetDomain(ctx, ids[i]))}
		if d.Mode == api.ModeCNAME {
			d.nameServers = []string{secondaryAddress + ":53"}
		}
		d.nameServers = append(d.nameServers, "127.0.0.1:"+c.nodes[0].address)
		sample = append(sample, d)
	}
	return sample
}

// lookUpKey returns the TXT record that a name server has for name, after the customer's CNAME.
func (d *sampledDomain) lookUpKey(name, nameServer string) (record string) {
	for _, r := range d.Records {
		if r.Type == "CNAME" && dns.Fqdn(r.Name) == dns.Fqdn(name) {
			name = r.Value
		}
	}
	query := new(dns.Msg).SetQuestion(dns.Fqdn(name), dns.TypeTXT).SetEdns0(1232, false)
	reply, _, err := (&dns.Client{Timeout: time.Minute}).Exchange(query, nameServer)
	check(err)
	for _, rr := range reply.Answer {
		if txt, ok := rr.(*dns.TXT); ok {
			record += strings.Join(txt.Txt, "")
		}
	}
	return record
}

// signAndVerify has s sign a message of d, and verifies it against each name server. It returns the
// key that signed.
func (d *sampledDomain) signAndVerify(s server) (key publishedKey, err error) {
	const body = "Hello\r\n"
	fields := strings.ReplaceAll(header, fromDomain, d.Name)
	message := signWithMilter(s, fields, []byte(body)) + fields + "\r\n" + body
	for _, nameServer := range d.nameServers {
		options := &dkim.VerifyOptions{LookupTXT: func(keyName string) ([]string, error) {
			key = publishedKey{keyName, d.lookUpKey(keyName, nameServer)}
			return []string{key.record}, nil
		}}
		if err := must(dkim.VerifyWithOptions(strings.NewReader(message), options))[0].Err; err != nil {
			return key, fmt.Errorf("%s signed with %s, for which %s has %q: %w",
				s.name, key.name, nameServer, key.record, err)
		}
	}
	return key, nil
}

// measureStandbyKeys returns how soon real keys replace the standbys that an emergency has used. It
// extrapolates from a hundredth of the domains.
func measureStandbyKeys(c *cluster) []figure {
	ctx := context.Background()
	c.start(c.program, "http", bothCPUs)
	defer stop(c.nodes...)
	client := c.clients[0]
	began := time.Now()
	runEmergency(client)
	for d, err := range client.ListDomains(ctx, api.DomainFilter{AllTenants: true}) {
		check(err)
		waitFor("a standby key of "+d.Name, func() bool {
			keys := must(client.GetDomain(ctx, d.ID)).Keys
			return slices.ContainsFunc(keys, func(k api.Key) bool { return k.Stage == "standby" })
		})
	}
	title := fmt.Sprintf("Until %d domains have new next keys", *numDomains)
	return []figure{{title, "%.0f min", standbyScale * time.Since(began).Minutes()}}
}

// runEmergency reports all active keys as leaked, and waits until other keys sign.
func runEmergency(client *api.Client) {
	ctx := context.Background()
	request := api.StartEmergencyRequest{Selection: api.Selection{All: true}, Reason: "benchmark"}
	must(client.StartEmergency(ctx, request))
	waitFor("the emergency", func() bool {
		r := must(client.ListRotations(ctx))[0]
		return r.TotalDomains > 0 && r.DoneDomains == r.TotalDomains
	})
}
