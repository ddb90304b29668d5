//go:build linux

package main

import (
	"bufio"
	"context"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/base64"
	"encoding/binary"
	"encoding/pem"
	"fmt"
	"io"
	"log"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/d--j/go-milter"
	"github.com/emersion/go-msgauth/dkim"

	"authd/api"
)

const (
	fromDomain = "news.shop.example"
	header     = "From: Shop <news@" + fromDomain + ">\r\n" +
		"To: reader@receiver.example\r\n" +
		"Subject: Your order\r\n" +
		"Date: Thu, 1 Jan 2026 00:00:00 +0000\r\n" +
		"Message-ID: <1@" + fromDomain + ">\r\n" +
		"MIME-Version: 1.0\r\n" +
		"Content-Type: multipart/mixed; boundary=part\r\n"
)

// newBody returns a body of about size bytes: 3 kB of text, and an attachment.
func newBody(size int) []byte {
	text := strings.Repeat("Thank you for your order, which we will send soon.\r\n", 60)
	body := []byte("--part\r\n\r\n" + text +
		"--part\r\nContent-Type: application/octet-stream\r\nContent-Transfer-Encoding: base64\r\n\r\n")
	for line := make([]byte, 57); len(body) < size; {
		rand.Read(line)
		body = append(base64.StdEncoding.AppendEncode(body, line), "\r\n"...)
	}
	return append(body, "--part--\r\n"...)
}

// newHTMLBody returns a newsletter of about size bytes. Unlike an attachment, rspamd parses it.
func newHTMLBody(size int) []byte {
	const row = "<tr>\r\n  <td style=\"padding: 12px 24px; font-family: Arial, sans-serif; color: #333333\">\r\n" +
		"    <p>Item %d is back in stock, and we thought that you would like to know.</p>\r\n  </td>\r\n</tr>\r\n"
	body := []byte("--part\r\nContent-Type: text/html; charset=utf-8\r\n\r\n<html><body><table>\r\n")
	for i := 0; len(body) < size; i++ {
		body = fmt.Appendf(body, row, i)
	}
	return append(body, "</table></body></html>\r\n--part--\r\n"...)
}

// measureSigning compares the CPU time per message. The peers use authd's RSA-2048 key. It
// returns the times for a small message and a newsletter, for the chart.
func measureSigning() []panel {
	var agents, keyless []server
	keys := map[string][]byte{} // in PEM, by the address of the signer
	for _, b := range builds() {
		c, key := startSigningNode(b)
		agent := startAgent(c, "agent", "")
		remote := startAgent(c, "keyless", "nodes")
		remote.pids = append(remote.pids, c.nodes[0].pids...)
		defer stop(agent, remote, c.nodes[0])
		remote.waitUntilIdle()
		agents = append(agents, agent)
		keyless = append(keyless, remote)
		keys[agent.address] = key
		keys[remote.address] = key
	}
	key := keys[agents[0].address]
	writeFile("key.pem", string(key))
	peers := startSigningPeers("opendkim.conf", "./key.pem")
	defer stop(peers...)
	for _, peer := range peers {
		keys[peer.address] = key
	}
	all, openDKIM := append(agents, peers...), peers[0]

	compare := func(title string, body []byte, perRound int, signers ...server) []series {
		for _, s := range signers {
			verify(s, keys[s.address], signWithMilter(s, header, body)+header+"\r\n"+string(body))
		}
		cpu := interleave(signers, func(s server) float64 {
			for range perRound {
				signWithMilter(s, header, body)
			}
			return float64(perRound)
		})
		printComparison(title, "%.0f µs", cpu[0], cpu[1:]...)
		return cpu
	}
	printHeader("Signing", "CPU time per message; lower is better", comparisonColumns)
	small := compare("4 kB", newBody(4000), 60, all...)
	newsletter := compare("50 kB of HTML", newHTMLBody(50_000), 40, all...)
	compare("100 kB", newBody(100_000), 40, all...)
	compare("2 MB", newBody(2_000_000), 6, all...)
	compare("4 kB, with keys on the nodes", newBody(4000), 60, append(keyless, openDKIM)...)
	return []panel{
		{"Signing a message of 4 kB", "%.0f µs", small},
		{"Signing a newsletter with 50 kB of HTML", "%.0f µs", newsletter},
	}
}

// startSigningNode starts a node that has only fromDomain, and returns its private key in PEM.
func startSigningNode(b build) (*cluster, []byte) {
	ctx := context.Background()
	c := &cluster{build: b, dir: "signing-" + b.name}
	c.create("--nodes=1", "--tls")
	c.start(c.program, "https", serverCPU)
	client := c.clients[0]
	must(client.AddTenant(ctx, api.AddTenantRequest{ID: "shop"}))
	must(client.AddDomain(ctx, api.NewDomain{Tenant: "shop", FromAddress: fromDomain, Mode: "cname"}))
	waitFor("the first key", func() bool {
		keys, err := client.GetSigningKeys(ctx, "shop", fromDomain)
		return err == nil && len(keys.Selectors) > 0
	})
	return c, []byte(must(client.GetSigningKeys(ctx, "shop", fromDomain)).Selectors[0].PrivateKey)
}

const agentConfig = `nodes = [%q]
ca_file = "%s/authd/ca.pem"
token_file = "%s.token"
milter.listen = ["unix:%s"]
`

// writeAgentConfig writes the configuration of a milter for c, which ends with settings. It returns
// that file and the milter's socket. The label distinguishes its files.
func writeAgentConfig(c *cluster, label, keyLocation, settings string) (file, socket string) {
	name := label + "-" + c.name
	request := api.AddTokenRequest{Role: "signer", EnforcesFrom: true, KeyLocation: keyLocation}
	writeFile(name+".token", string(must(c.clients[0].AddToken(context.Background(), request)).Secret))
	socket = must(filepath.Abs(name + ".sock"))
	writeFile(name+".toml", fmt.Sprintf(agentConfig, c.urls[0], c.dir, name, socket)+settings)
	return name + ".toml", socket
}

// startAgent starts a milter for c, and returns it under the name of the build.
func startAgent(c *cluster, label, keyLocation string) server {
	config, socket := writeAgentConfig(c, label, keyLocation, "")
	agent := start(label+"-"+c.name, socket, serverCPU, c.program, "agent", "run", "--config", config)
	agent.waitForSocket()
	agent.name = c.name
	return agent
}

// startSigningPeers starts OpenDKIM with a configuration from the folder peers, and rspamd with the
// path of its keys.
func startSigningPeers(openDKIMConfig, keyPath string) []server {
	usr := *peersDir + "/usr"
	os.Remove("opendkim.sock") // an earlier test may have left them
	os.Remove("rspamd.sock")
	peers := []server{
		start(withVersion("OpenDKIM", "opendkim", "-V"), "opendkim.sock", serverCPU,
			"opendkim", "-f", "-x", "peers/"+openDKIMConfig),
		start(withVersion("rspamd", "rspamd", "--version"), "rspamd.sock", serverCPU,
			"rspamd", "--no-fork", "--insecure", "--config=peers/rspamd.conf", "--var=DBDIR=.", "--var=KEYS="+keyPath,
			"--var=SHAREDIR="+usr+"/share/rspamd", "--var=LUALIBDIR="+usr+"/share/rspamd/lualib"),
	}
	for _, peer := range peers {
		peer.waitForSocket()
	}
	return peers
}

// verify checks that message has one signature, which is valid for the private key.
func verify(s server, keyPEM []byte, message string) {
	block, _ := pem.Decode(keyPEM)
	key := must(x509.ParsePKCS8PrivateKey(block.Bytes)).(*rsa.PrivateKey)
	record := "p=" + base64.StdEncoding.EncodeToString(must(x509.MarshalPKIXPublicKey(key.Public())))
	options := &dkim.VerifyOptions{LookupTXT: func(string) ([]string, error) { return []string{record}, nil }}
	results := must(dkim.VerifyWithOptions(strings.NewReader(message), options))
	if len(results) != 1 || results[0].Err != nil {
		log.Fatalf("%s did not add one valid signature:\n%.2000s", s.name, message)
	}
}

// signWithMilter passes a message to s over a new connection, and returns the signatures that it
// adds. Like Postfix, and unlike go-milter's client, it buffers commands until it needs a reply.
func signWithMilter(s server, header string, body []byte) (fields string) {
	conn := must(net.Dial("unix", s.address))
	defer conn.Close()
	in, out := bufio.NewReader(conn), bufio.NewWriterSize(conn, 128<<10)
	send := func(packet string) {
		check(binary.Write(out, binary.BigEndian, uint32(len(packet))))
		must(out.WriteString(packet))
	}
	receive := func() []byte {
		check(out.Flush())
		var size uint32
		check(binary.Read(in, binary.BigEndian, &size))
		packet := make([]byte, size)
		must(io.ReadFull(in, packet))
		return packet
	}
	// Offer version 6, all actions, and all options but that of keeping a field's leading space.
	send("O\x00\x00\x00\x06\x00\x00\x01\xff\x00\x0f\xff\xff")
	options := milter.OptProtocol(binary.BigEndian.Uint32(receive()[9:]))
	step := func(packet string, skip, noReply milter.OptProtocol) {
		if options&skip == 0 {
			send(packet)
		}
		if options&(skip|noReply) == 0 {
			if reply := receive(); reply[0] != 'c' {
				log.Fatalf("%s replied %q to command %c", s.name, reply, packet[0])
			}
		}
	}
	step("Clocalhost\x004\x04\x00127.0.0.1\x00", milter.OptNoConnect, milter.OptNoConnReply)
	step("Hlocalhost\x00", milter.OptNoHelo, milter.OptNoHeloReply)
	send("DMi\x00QUEUEID\x00")
	author := header[strings.Index(header, "<") : strings.Index(header, ">")+1]
	step("M"+author+"\x00", milter.OptNoMailFrom, milter.OptNoMailReply)
	step("R<reader@receiver.example>\x00", milter.OptNoRcptTo, milter.OptNoRcptReply)
	step("T", milter.OptNoData, milter.OptNoDataReply)
	for line := range strings.Lines(header) {
		name, value, _ := strings.Cut(strings.TrimSpace(line), ": ")
		step("L"+name+"\x00"+value+"\x00", milter.OptNoHeaders, milter.OptNoHeaderReply)
	}
	step("N", milter.OptNoEOH, milter.OptNoEOHReply)
	for chunk := range slices.Chunk(body, int(milter.DataSize64K)) {
		step("B"+string(chunk), milter.OptNoBody, milter.OptNoBodyReply)
	}
	send("E")
	reply := receive()
	for ; strings.Contains("him", string(reply[0])); reply = receive() { // changes to the header
		if _, value, ok := strings.Cut(string(reply), "DKIM-Signature\x00"); ok {
			fields += "DKIM-Signature: " + strings.TrimSuffix(value, "\x00") + "\r\n"
		}
	}
	if fields == "" {
		log.Fatalf("%s replied %q without signing", s.name, reply)
	}
	send("Q")
	check(out.Flush())
	return fields
}
