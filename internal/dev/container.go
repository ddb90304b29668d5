package dev

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"slices"
)

// containerConfig is appended to a demo node's configuration if the demo runs in a container. The
// user's application then runs on the host or in another container, so the node must be allowed to
// send webhooks to addresses other than loopback.
const containerConfig = `
[webhooks]
allowed_private_networks = ["10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "fc00::/7"]
`

// enterContainer makes the demo reachable from outside the container in which it runs. Connections
// to a published port arrive at the container's private address, but the nodes may listen only on
// loopback, because they use demo mode and plain HTTP. So enterContainer forwards each of the
// demo's TCP ports from the private addresses to loopback, until ctx is done.
func (lc *localCluster) enterContainer(ctx context.Context) (err error) {
	// Docker and podman use the container's ID as its host name.
	if lc.containerID, err = os.Hostname(); err != nil {
		return err
	}
	addrs, err := net.InterfaceAddrs()
	if err != nil {
		return err
	}
	targets := slices.Concat(lc.allNodes(lc.apiAddr), lc.allNodes(lc.pagesAddr), lc.allNodes(lc.dnsAddr),
		[]string{lc.pagesProxyAddr(), lc.controlPanelAddr(), lc.exampleDNSAddr()})
	isReachable := false
	for _, addr := range addrs {
		own, ok := addr.(*net.IPNet)
		if !ok || own.IP.To4() == nil || !own.IP.IsPrivate() {
			continue
		}
		isReachable = true
		for _, target := range targets {
			_, port, _ := net.SplitHostPort(target)
			proxy, err := startProxy(net.JoinHostPort(own.IP.String(), port), target)
			if err != nil {
				return err
			}
			context.AfterFunc(ctx, func() { proxy.Close() })
		}
	}
	if !isReachable {
		return errors.New("this container has no private IPv4 address: start it on a bridge network")
	}
	return nil
}

// connectCommand returns the shell command after which "authd" talks to this cluster.
func (lc *localCluster) connectCommand() string {
	if lc.containerID == "" {
		return ". " + lc.displayPath("env")
	}
	return fmt.Sprintf("alias authd='docker exec -it -e AUTHD_ADDR=unix:%s %s authd'",
		lc.displayPath("leader", "api.sock"), lc.containerID)
}

// restartCommand returns the shell command that starts a node in the background.
func (lc *localCluster) restartCommand(id string) string {
	serve := "authd serve --config " + lc.displayPath(id+".toml")
	if lc.containerID == "" {
		return fmt.Sprintf("%s 2>>%s &", serve, lc.displayPath(id, "log"))
	}
	return fmt.Sprintf("docker exec -d %s %s", lc.containerID, serve)
}
