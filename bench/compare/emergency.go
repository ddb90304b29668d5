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
	secondaryAddress  = "203.0.113.53"
	keyTableFile      = "files/KeyTable"
	// maxKeyFileDomains is the size up to which docs/reference/limits.md says that key files keep up.
	maxKeyFileDomains = 30_000
)

// measureEmergency reports how soon three nodes switch all domains to their standbys, and how soon
// a milter and OpenDKIM follow. Until the stolen keys are revoked, it has both sign mail of a sample
// of the domains. A signature that does not verify against a node and a Knot secondary is fatal.
// Above maxKeyFileDomains, OpenDKIM's failures are a figure in the report instead.
func measureEmergency() {
	check(os.Setenv("AUTHD_LAB_SIGNING", "1"))
	defer os.Unsetenv("AUTHD_LAB_SIGNING")
	delegated := *numDomains / 10
	generateCluster("emergency", 3, *numDomains-delegated, delegated, "-q=1")
	nodes, client := startCluster("emergency", "lab/authd", "http", bothCPUs)
	log.Print("the nodes run")
	knot := startSecondary(client)
	milter, files, openDKIM := startSigners(client)
	servers := append([]server{milter, files, openDKIM, knot}, nodes...)
	defer stop(servers...)

	sample := sampleDomains(client)
	for _, d := range sample {
		d.stolen = must(d.signAndVerify(milter))
	}
	stolenLines := map[string]bool{}
	for line := range strings.Lines(readFile(keyTableFile)) {
		stolenLines[line] = strings.Contains(line, ".test:")
	}
	logCPUTimes("before the emergency", servers)

	began := time.Now()
	switched := make(chan time.Duration, 1)
	go func() {
		runEmergency(client)
		switched <- time.Since(began)
	}()
	var milterTime, filesTime time.Duration
	var numMessages, numFailed int
	waitFor("the revocations", func() bool {
		time.Sleep(sampleInterval)
		var inDNS, inMilter, inFiles int // stolen keys
		for _, d := range sample {
			if d.lookUpKey(d.stolen.name, d.nameServers[0]) == d.stolen.record {
				inDNS++
			}
			if must(d.signAndVerify(milter)) == d.stolen {
				inMilter++
			}
			if _, err := d.signAndVerify(openDKIM); err != nil {
				if *numDomains <= maxKeyFileDomains {
					log.Fatal(err)
				}
				numFailed++
			}
			numMessages += 2
		}
		for line := range strings.Lines(readFile(keyTableFile)) {
			if stolenLines[line] {
				inFiles++
			}
		}
		if inMilter == 0 && milterTime == 0 {
			milterTime = time.Since(began)
		}
		if inFiles == 0 && filesTime == 0 {
			filesTime = time.Since(began)
		}
		log.Printf("stolen keys: %d in the KeyTable; of the sample, %d in the milter and %d in DNS",
			inFiles, inMilter, inDNS)
		return inDNS+inMilter+inFiles == 0
	})
	logCPUTimes("at the end", servers)
	printHeader("An emergency", fmt.Sprintf("The active keys of %d domains are stolen", *numDomains), "authd")
	fmt.Printf("| Until all sign with their standby keys | %.0f s |\n", (<-switched).Seconds())
	fmt.Printf("| Until the milter uses them for %d sampled domains | %.0f s |\n", len(sample), milterTime.Seconds())
	fmt.Printf("| Until OpenDKIM's table has them all | %.0f s |\n", filesTime.Seconds())
	fmt.Printf("| Sampled messages until the revocations | %d |\n", numMessages)
	fmt.Printf("| Of those, signed by OpenDKIM with a key that is not in DNS | %d |\n", numFailed)
}

func logCPUTimes(when string, servers []server) {
	for _, s := range servers {
		log.Printf("%s, %s has used %.1f s of CPU time", when, s.name, cpuTime(s.pids).Seconds())
	}
}

// startSecondary starts Knot with the configuration that authd prints, and waits until it serves
// the platform zone.
func startSecondary(client *api.Client) server {
	const name = "backup1"
	ctx := context.Background()
	run("ip", "address", "add", secondaryAddress, "dev", "lo")
	must(client.SetNameserver(ctx, name, api.NameServerSettings{Addresses: []string{secondaryAddress}}))
	config := secondaryconf.Config(must(client.GetSecondaryConfig(ctx, name)))
	config.Primaries = []string{"127.0.0.1"}
	dir := must(filepath.Abs("secondary"))
	check(os.Mkdir(dir, 0o700))
	local := strings.NewReplacer("127.0.0.1", "127.0.0.1@"+nodeDNSPort,
		"    master:", "    storage: "+dir+"\n    master:")
	writeFile("secondary.conf", fmt.Sprintf("server:\n  listen: %s\n  rundir: %s\ndatabase:\n  storage: %[2]s\n%s",
		secondaryAddress, dir, local.Replace(must(config.Render("knot")))))
	knot := start("secondary", "", bothCPUs, "knotd", "-c", "secondary.conf")
	waitFor("the secondary", func() bool { return must(client.GetNameserver(ctx, name)).State == api.SecondaryServing })
	return knot
}

const (
	keyFilesConfig = `[[output]]
format = "opendkim"
dir = "%s/files"
reload_command = ["/bin/sh", "-c", "[ ! -e files.pid ] || kill -USR1 $(cat files.pid)"]
`
	keyFilesOpenDKIMConfig = `Mode s
Socket local:%[1]s/files.sock
PidFile %[1]s/files.pid
KeyTable file:%[1]s/files/KeyTable
SigningTable file:%[1]s/files/SigningTable.plain
RequireSafeKeys no
`
)

// startSigners starts an agent with a milter, one that writes key files, and OpenDKIM, which reads
// those. It waits until they have all keys.
func startSigners(client *api.Client) (milter, files, openDKIM server) {
	dir := must(os.Getwd())
	startAgent := func(name string, isTracked bool, settings string) server {
		request := api.AddTokenRequest{Role: "signer", EnforcesFrom: true, Tracked: isTracked}
		writeFile(name+".token", string(must(client.AddToken(context.Background(), request)).Secret))
		writeFile(name+".toml",
			fmt.Sprintf("nodes = [%q]\ntoken_file = %q\n%s", "http://"+nodeAPI, name+".token", settings))
		return start(name, name+".sock", bothCPUs, *binDir+"/authd", "agent", "run", "--config", name+".toml")
	}
	waitForFile := func(name string) {
		waitFor(name, func() bool {
			_, err := os.Stat(name)
			return err == nil
		})
	}
	milter = startAgent("milter", false, fmt.Sprintf(`milter.listen = ["unix:%s/milter.sock"]`, dir))
	files = startAgent("files", true, fmt.Sprintf(keyFilesConfig, dir))
	waitForFile("files/SigningTable.plain")
	files.waitUntilIdle()
	writeFile("files.conf", fmt.Sprintf(keyFilesOpenDKIMConfig, dir))
	openDKIM = start("OpenDKIM", "files.sock", bothCPUs, "opendkim", "-f", "-x", "files.conf")
	waitForFile(openDKIM.address)
	waitForFile(milter.address)
	milter.waitUntilIdle()
	return milter, files, openDKIM
}

// A sampledDomain is a domain whose mail is checked during an emergency.
type sampledDomain struct {
	api.Domain
	nameServers []string     // that serve its keys; the last is a node
	stolen      publishedKey // its key before the emergency
}

// A publishedKey is the name and the text of a DKIM key record.
type publishedKey struct{ name, record string }

func sampleDomains(client *api.Client) (sample []*sampledDomain) {
	ctx := context.Background()
	var ids []string
	for d, err := range client.ListDomains(ctx, api.DomainFilter{}) {
		check(err)
		ids = append(ids, d.ID)
	}
	for _, i := range rand.Perm(len(ids))[:min(len(ids), numSampledDomains)] {
		d := &sampledDomain{Domain: must(client.GetDomain(ctx, ids[i]))}
		if d.Mode == api.ModeCNAME {
			d.nameServers = []string{secondaryAddress + ":53"}
		}
		d.nameServers = append(d.nameServers, "127.0.0.1:"+nodeDNSPort)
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

// measureStandbyKeys reports how soon real keys replace the standbys that an emergency has used. It
// extrapolates from a hundredth of the domains.
func measureStandbyKeys() {
	const scale = 100
	ctx := context.Background()
	n := *numDomains / scale
	generateCluster("standby", 3, n-1, 1)
	nodes, client := startCluster("standby", "authd", "http", bothCPUs)
	defer stop(nodes...)
	began := time.Now()
	runEmergency(client)
	for d, err := range client.ListDomains(ctx, api.DomainFilter{}) {
		check(err)
		waitFor("a standby key of "+d.Name, func() bool {
			keys := must(client.GetDomain(ctx, d.ID)).Keys
			return slices.ContainsFunc(keys, func(k api.Key) bool { return k.Stage == "standby" })
		})
	}
	fmt.Printf("| Until all have new standby keys, extrapolated from %d domains | %.0f min |\n",
		n, scale*time.Since(began).Minutes())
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
