package node

import (
	"crypto/tls"
	"errors"
	"fmt"
	"time"

	"authd/cluster"
	"authd/internal/dnsprobe"
	"authd/keys"
)

// prepare reads the configured files and starts the key generator. It does not modify the data
// directory.
func (p *process) prepare() (keks keys.KEKStore, source keys.PairSource, err error) {
	if err := cluster.CheckDataDir(p.config.DataDir); err != nil {
		return nil, nil, err
	}
	if keks, err = p.readConfiguredFiles(); err != nil {
		return nil, nil, err
	}
	if err := p.config.loadErr; err != nil {
		p.nonFatalFileErrs = append(p.nonFatalFileErrs, invalidConfigError(err))
	}
	p.reportConfigProblem("file", errors.Join(p.nonFatalFileErrs...))
	if source, err = p.startKeyGenerator(); err != nil {
		return nil, nil, fmt.Errorf("start key generator: %w", err)
	}
	return keks, source, nil
}

// readConfiguredFiles reads the files that the configuration names, and writes nothing. Customers'
// mail depends on DNS answers, so errors in files that DNS does not need are added to
// p.nonFatalFileErrs instead of being returned.
func (p *process) readConfiguredFiles() (keks keys.KEKStore, err error) {
	warn := func(err error) { p.nonFatalFileErrs = append(p.nonFatalFileErrs, err) }
	if len(p.config.Keys.KEKCommand) > 0 {
		p.kekCommandStore = newCommandKEKStore(p.config.runKEKCommand)
		keks = p.kekCommandStore
	} else if keks, err = keys.OpenKEKFile(p.config.Keys.KEKFile); err != nil {
		warn(fmt.Errorf("opening keys.kek_file: %w; without it, "+
			"this node cannot receive updates or deliver keys to mail servers", err))
		keks = keys.DeferredKEKFile(p.config.Keys.KEKFile)
	}
	if _, err = cluster.ReadCA(p.config.Peer.EncryptedCAFile); err != nil {
		err = fmt.Errorf("reading peer.encrypted_ca_file: %w", err)
	}
	if err = errors.Join(err, p.config.checkFilePermissions()); err != nil {
		if !p.hadDataAtStartup {
			return nil, err
		}
		warn(err)
	}
	for _, pair := range []struct{ section, cert, key string }{
		{"api", p.config.API.CertFile, p.config.API.KeyFile}, {"web", p.config.Web.CertFile, p.config.Web.KeyFile},
	} {
		if pair.cert == "" {
			continue
		}
		if _, err := tls.LoadX509KeyPair(pair.cert, pair.key); err != nil {
			warn(fmt.Errorf("reading %s.cert_file and %[1]s.key_file: %w", pair.section, err))
		} else if err := checkSecretFile(pair.section+".key_file", pair.key); err != nil {
			warn(err)
		}
	}
	if err := p.config.Web.OIDC.validate(); err != nil {
		warn(err)
	}
	checks := &p.config.DNSChecks
	p.prober, err = dnsprobe.New(dnsprobe.Config{
		Resolvers:       checks.Resolvers.addrPorts(),
		Timeout:         time.Duration(checks.Timeout),
		ServerPort:      checks.NameServerPort,
		AllowedNetworks: p.config.withDemoNetworks(checks.AllowedPrivateNetworks),
		DNSSECTestName:  checks.signedZone(),
		Stub:            demoStubZone(p.config.Demo.DNS),
	})
	if err != nil {
		return nil, fmt.Errorf("configure DNS checks: %w", err)
	}
	return keks, nil
}
