package node

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"syscall"

	"authd/internal/apiserver"
	"authd/internal/apiserver/listen"
	"authd/internal/buildinfo"
	"authd/keys"
	"authd/zone"
)

func (p *process) startAPI(ctx context.Context) error {
	catalog, err := p.loadTranslations()
	if err != nil {
		p.reportConfigProblem("words", fmt.Errorf("%w: the setup page uses the built-in text for the invalid entries",
			err))
	}
	handler, err := apiserver.New(apiserver.Config{
		Catalog:         catalog,
		Replica:         p.node,
		Members:         p.node.Members,
		Propagation:     p.node.ServingNodes,
		Certificates:    p.node.Certificates,
		Snapshots:       p.node.Backups,
		KeyAccessLog:    p.node.KeyAccessLog,
		Keyring:         p.node.Keyring,
		Leader:          p.leader,
		Webhooks:        p.webhooks,
		CustomerDNS:     p.prober,
		AllowedNetworks: p.config.withDemoNetworks(p.config.DNSChecks.AllowedPrivateNetworks),
		Logger:          p.logger,
		NodeID:          p.config.ID,
		Version:         buildinfo.String(),
		Now:             p.node.Now,
		BackupHistory:   &lastBackupMarker{p.config.DataDir},
		DNSStats:        p.dnsStats,
		NotReadyReasons: p.notReadyReasons,
		SaveDMARCReport: p.dmarcReportSaver(),
		LabMode:         isLabBuild,
		MaxProcs:        p.numCPUs,
		DigestSigner:    keys.NewSigningService(p.numCPUs),
	})
	if err != nil {
		return err
	}
	p.node.SetExtraIssues(handler.LocalIssues)
	listenConfig := listen.Config{
		Addrs:      p.config.API.Listen.addrPorts(),
		CertFile:   p.config.API.CertFile,
		KeyFile:    p.config.API.KeyFile,
		Handler:    handler,
		SocketPath: p.config.socketPath(),
	}
	if cwd, err := os.Getwd(); err == nil && p.config.Demo.Enabled {
		// The directory of authd dev may be too deep for a socket's address.
		listenConfig.SocketPath = strings.TrimPrefix(listenConfig.SocketPath, cwd+"/")
	}
	if p.api, err = p.listenHTTP("api", p.config.API.PlainHTTP, listenConfig); err != nil {
		return err // already names the operation and address
	}
	p.startDMARCInbox(ctx, handler)
	if err := p.startWebPages(ctx, handler); err != nil && p.hadDataAtStartup {
		p.reportConfigProblem("web", err)
	} else if err != nil {
		return err
	}
	return nil
}

// listenHTTP completes c for a section of the configuration, and opens the server. A node that has
// data retries in the background, because DNS must not wait.
func (p *process) listenHTTP(section string, plainHTTP bool, c listen.Config) (*listen.Server, error) {
	explain := func(err error) error {
		if errors.Is(err, syscall.EADDRNOTAVAIL) {
			return fmt.Errorf("%w: %s.listen must be an address of this machine", err, section)
		}
		return err
	}
	c.Logger = p.logger
	c.GetPublicCertificate = p.publicCert.forHost
	c.LoopbackHostOnly = p.config.Demo.Enabled
	if !plainHTTP {
		c.GetCertificate = p.node.Certificates.Current
	}
	if p.hadDataAtStartup {
		c.OnListenRetry = func(err error) { p.problems.Store(section, explain(err)) }
	}
	server, err := listen.Open(c)
	return server, explain(err)
}

// dnsStats returns the DNS server's counters, which are zero until it has started.
func (p *process) dnsStats() zone.Stats {
	if dns := p.dns.Load(); dns != nil {
		return dns.Stats()
	}
	return zone.Stats{}
}

// notReadyReasons returns the reasons why this node should not receive traffic, or nil if it is
// ready.
func (p *process) notReadyReasons() []string {
	if reason := p.removalReason.Load(); reason != nil {
		return []string{"this node was removed from the cluster and does not serve DNS: " + *reason}
	}
	if !slices.ContainsFunc(p.config.DNS.Listen, configAddr.isAssigned) {
		return []string{"this machine has none of the addresses in dns.listen"}
	}
	if p.dns.Load() != nil {
		return nil
	}
	if reason := p.dnsListenFailure.Load(); reason != nil {
		return []string{"DNS listeners are not open: " + *reason}
	}
	return []string{"DNS listeners are not open: the node has not caught up with the cluster yet"}
}
