//go:build linux

package main

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"authd/api"
)

// A build is a version of authd that is measured. Each has its own ports, so they can run together.
type build struct {
	name, program              string
	firstDNSPort, firstAPIPort int // further nodes use the following ports
}

const baselineName = "baseline"

// builds returns authd, and then the baseline if there is one.
func builds() []build {
	list := []build{{"authd", *binDir + "/authd", 5301, 8301}}
	if *baseline != "" {
		list = append(list, build{baselineName, *baseline, 5401, 8401})
	}
	return list
}

func (b build) version() string {
	line, _, _ := strings.Cut(run(b.program, "version"), "\n")
	return line
}

// labProgram returns the file of the same version with the build tag lab.
func (b build) labProgram() string { return filepath.Dir(b.program) + "/lab/authd" }

// A cluster is the nodes of one build. Their files are in DIR/authd.
type cluster struct {
	build
	dir string

	// These have an element for each node, once the cluster has started.
	nodes   []server      // whose addresses are DNS ports
	urls    []string      // of the API
	clients []*api.Client // with an admin's token
}

// create makes the files of the nodes. The flags are those of "authd dev".
func (c *cluster) create(flags ...string) {
	command := []string{c.program, "dev", "--empty", "--data-dir", c.dir + "/authd",
		fmt.Sprint("--dns-port=", c.firstDNSPort), fmt.Sprint("--api-port=", c.firstAPIPort)}
	dev := start("dev", "", bothCPUs, append(command, flags...)...)
	waitFor("authd dev", func() bool { return strings.Contains(readFile("dev.log"), "\nready\n") })
	check(unix.Kill(dev.pids[0], unix.SIGINT))
	dev.waitForExit()
	for _, file := range c.configFiles() {
		run("sed", "-i", "/^query_log_size/d", file) // it is off by default, as at the peers
	}
}

func (c *cluster) configFiles() []string { return must(filepath.Glob(c.dir + "/authd/node-*.toml")) }

// enableTLS makes the stopped node of c serve its API with TLS.
func (c *cluster) enableTLS() { run("sed", "-i", "/^plain_http/s/true/false/", c.configFiles()[0]) }

// generateClusters returns a stopped cluster for each build, all with the same domains of
// bench/data. The flags are those of bench/data.
func generateClusters(name string, nodes, cnames, delegated int, flags ...string) (clusters []*cluster) {
	flags = append(flags, fmt.Sprint("-time=", time.Now().Unix()))
	for _, b := range builds() {
		clusters = append(clusters, b.generateCluster(name+"-"+b.name, nodes, cnames, delegated, flags...))
	}
	return clusters
}

func (b build) generateCluster(dir string, nodes, cnames, delegated int, flags ...string) *cluster {
	c := &cluster{build: b, dir: dir}
	c.create("--nodes", strconv.Itoa(nodes))
	run("taskset", append([]string{"-c", bothCPUs, *binDir + "/lab/data", "-dir", dir,
		fmt.Sprint("-n=", cnames), fmt.Sprint("-m=", delegated), fmt.Sprint("-storage-version=", *storageVersion)}, flags...)...)
	run("sync", "-f", dir)
	return c
}

// generateTemplate is like [generateClusters], but returns one cluster, for [cluster.copyFor]. Any
// baseline creates it, because a newer build can read an older one's configuration.
func generateTemplate(name string, nodes, cnames, delegated int, flags ...string) *cluster {
	all := builds()
	return all[len(all)-1].generateCluster(name, nodes, cnames, delegated, flags...)
}

// copyFor returns a copy of the stopped cluster c for b to run. It replaces the previous copy, whose
// nodes must have stopped.
func (c *cluster) copyFor(b build) *cluster {
	const dir = "copy"
	check(os.RemoveAll(dir))
	run("cp", "-a", c.dir, dir)
	run("sync", "-f", dir)
	return &cluster{build: build{b.name, b.program, c.firstDNSPort, c.firstAPIPort}, dir: dir}
}

// start starts the nodes with the given program, and waits until they are idle.
func (c *cluster) start(program, scheme, cpus string) {
	config := api.ClientConfig{Token: strings.TrimSpace(readFile(c.dir + "/authd/admin.token"))}
	if scheme == "https" {
		config.RootCAsPEM = []byte(readFile(c.dir + "/authd/ca.pem"))
	} else {
		// Each writer keeps its connection. The client's own pool is too small for that.
		config.Transport = &http.Transport{MaxIdleConnsPerHost: numWriters}
	}
	for i, file := range c.configFiles() {
		name := strings.TrimSuffix(file, ".toml")
		c.nodes = append(c.nodes, start(name, strconv.Itoa(c.firstDNSPort+i), cpus, program, "serve", "--config", file))
		c.urls = append(c.urls, fmt.Sprintf("%s://127.0.0.1:%d", scheme, c.firstAPIPort+i))
		config.NodeAddresses = []string{c.urls[i]}
		c.clients = append(c.clients, must(api.NewClient(config)))
	}
	for i, node := range c.nodes {
		waitFor("the API of "+node.name, func() bool {
			// A node denies nothing, also in DNS, until it has caught up with a leader.
			_, err := c.clients[i].GetTenant(context.Background(), "no-such-tenant")
			return api.HasCode(err, api.CodeNotFound)
		})
		node.waitUntilIdle()
	}
}

// firstNode returns the first node under the name of its build, for a comparison.
func (c *cluster) firstNode() server {
	node := c.nodes[0]
	node.name = c.name
	return node
}

// startLargeNodes starts a cluster of one node with many domains for each build.
func startLargeNodes() []*cluster {
	clusters := generateClusters("large", 1, *numDomains, *numDomains/10)
	for _, c := range clusters {
		c.start(c.program, "http", serverCPU)
	}
	return clusters
}
