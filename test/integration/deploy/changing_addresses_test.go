package deploy

import (
	"fmt"
	"strings"
	"testing"

	"authd/test/integration/testbed"
	"authd/test/testnet"
)

// An orchestrator gives a node a fixed name, but a new address at each start.
func TestNamedNodesSurviveNewAddresses(t *testing.T) {
	l := testnet.EnterLab(t)
	if l == nil {
		return
	}
	(&installGuideEnv{Lab: l}).createNetwork()
	authd := testbed.Build(l, "")
	l.Setenv("AUTHD_ADDR", "unix:data/api.sock")
	var (
		machines [testbed.NumNodes]*bareMachine
		nodes    [testbed.NumNodes]*testnet.Process
	)
	for i := range machines {
		machines[i] = startBareMachine(l, fmt.Sprintf("192.0.2.%d", 11+i))
	}
	startNode := func(i int) {
		hosts := ""
		for j, m := range machines {
			hosts += fmt.Sprintf("%s n%d.test\n", m.address, j)
		}
		machines[i].run("ln -sf " + l.WriteFile("hosts", hosts) + " /etc/hosts")
		nodes[i] = machines[i].start("authd", "echo $$ >pid; exec "+authd+" serve --config config/authd.toml")
	}
	waitUntilReady := func() {
		for _, m := range machines {
			machines[0].waitFor("curl -sSkf --noproxy '*' https://" + m.address + ":8301/ready")
			machines[0].waitFor("dig x.test @" + m.address)
		}
		machines[0].waitForHealthyVoters(authd)
	}

	const flags = " --config config/authd.toml --data-dir data --api-ip 0.0.0.0"
	for i, m := range machines {
		startNode(i)
		if i == 0 {
			m.run(authd + " init --address n0.test --no-start --recovery-file recovery.key" + flags)
			continue
		}
		words := strings.Fields(machines[0].waitFor(fmt.Sprintf("%s node add n%d.test", authd, i)))
		m.run(authd + " join n0.test " + words[len(words)-1] + flags)
	}
	waitUntilReady()
	machines[1].run(authd + " tenant add acme")

	for i, m := range machines {
		m.run("kill $(cat pid)")
		<-nodes[i].Done
		m.address = fmt.Sprintf("192.0.2.%d", 51+i)
		m.run("ip addr flush dev eth0; ip addr add " + m.address + "/24 dev eth0")
		startNode(i)
		waitUntilReady()
	}
	machines[0].run(authd+" tenant add globex; "+authd+" tenant list", "acme")
}
