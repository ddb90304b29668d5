//go:build linux

// Command compare measures authd beside other programs. It prints the tables for
// docs/reference/benchmarks.md, and draws the README's chart from the same figures. "make bench"
// builds the programs, unpacks Debian 13's Knot, NSD, gdnsd and rspamd, and runs it.
//
//	compare [flags] [dns] [signing] [customers] [agent] [throughput] [latency] [writes] [sender] [memory]
//		[emergency] [growth] [commands] [follow]
//
// It needs two idle processors, 10 GB of memory, 20 GB of disk, and
// "sysctl -w net.core.rmem_max=4194304". A test runs in its own network and PID namespaces, so its
// ports are free, no packet leaves the machine, and all servers end with it. Any error ends the
// test. The others still run, and the exit status is then 1. Only dns and signing run as one,
// because the chart needs both.
//
// # Method
//
// In a comparison, the programs take turns in short rounds, in random order, so that a slow moment
// affects all alike. The tables show means, and ± is twice the standard error of their ratio. CPU
// time includes the kernel and child processes. Memory is the proportional set size, unless a table
// says otherwise.
//
// Most comparisons have 30 rounds. Latency and writes to the large zone have ten. The highest rate
// has four, and agent, growth and the new keys after an emergency have three, so their ± is rough. A
// figure without ± is measured once.
//
//   - dns has 100,000 domains in CNAME mode and 10,000 delegated ones, with fake keys of real size.
//     Each server has one UDP worker on one core, and must give the same answers as authd. Queries
//     come from the other core over loopback, without rate limits, and cover all domains evenly. At
//     50,000 a second, dnsperf sends them in bursts. At 5,000, our generator sends them singly.
//     Debian builds NSD without recvmmsg, which puts it at a disadvantage.
//   - throughput searches for the highest rate with under 0.1% loss, in trials of 1.5 s. A reflector,
//     which looks nothing up, shows whether the generator was the limit.
//   - latency sends 5,000 queries a second without waiting for replies. The percentiles are those of
//     all rounds together, and a lost query counts as one second. authd and Knot are then offered
//     100 writes a second, and finally make a backup as well, all on their one core. authd streams
//     all its data to the client, and Knot writes the platform zone to the disk. The reflector is
//     always at rest, and shows how much delay the machine adds.
//   - writes sets one TXT record per request, in a tiny zone and in one with 100,000 customers. The
//     three servers and the clients share both cores and one disk. authd confirms a write that two
//     disks hold, and Knot one that its primary holds. Knot waits a second before it notifies its
//     secondaries. In the large zone, a batch of updates costs it about as much as a single one, so
//     more clients or larger updates would raise its rate.
//   - emergency runs three nodes, a milter and a Knot secondary. Every ten seconds, the milter signs
//     mail from 200 random domains, and each signature must verify.
//   - signing uses RSA-2048. Each message arrives over a new milter connection on a Unix socket. All
//     but the newsletter are a short text with an attachment. rspamd loads only its DKIM modules,
//     but still parses HTML. OpenDKIM is the machine's own package.
//   - customers is like signing, but each message is from one of 10,000 customers, a tenth of -domains.
//     The agent has a cache. The peers read a file for each key, and keep the default sizes of their
//     caches. The CPU time is measured once every customer has sent a message.
//   - agent runs one agent with a cache, and one node with as many domains as -domains says. They share
//     both cores, and use TLS. The time until it has all keys includes up to three seconds in which
//     we detect that. At the end, the node is stopped, and the agent must sign for 1,000 random domains.
//   - sender asks about random domains with wrk, over 16 connections.
//   - memory changes the DMARC policy of each of 100,000 domains through the API. It fails
//     if authd's live heap is then more than 10% above that of the freshly started node.
//   - growth gives one node both cores. As in memory, three in ten domains are delegated, and each
//     has three fake keys.
//   - commands runs each command once against one node with 10,000 and 100,000 domains, whose keys are
//     real. Its memory is the peak resident set.
//   - follow does the same for one poll of "rotation show --follow", once an emergency has switched
//     all domains.
//
// # Comparing two builds
//
// The flag -baseline adds another authd to every table, but not to the chart. It takes its turns
// like a peer, and must be able to read this version's snapshots, or those of -storage-version. To
// build it in the same way, run "make bench ARGS=-h" in a checkout of the other version. Then run:
//
//	make bench ARGS='-baseline ../other/.tools/bench/authd'
package main
