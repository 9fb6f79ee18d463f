package main

import (
	"errors"
	"sync"

	"raftyard"
)

type emptyEngine struct{ raftyard.EngineDefaults }

func (emptyEngine) Apply([]*raftyard.Command) error { return nil }

func openEngines(config raftyard.Config) (*raftyard.Node, error) {
	return raftyard.OpenEngines(config, func(uint64) (raftyard.Engine, error) { return emptyEngine{}, nil })
}

func openEnginesWithoutReuse(config raftyard.Config) (*raftyard.Node, error) {
	config.ReuseBuffers = false
	return openEngines(config)
}

type emptyStore struct{ raftyard.StoreDefaults }

func (emptyStore) Open(uint64) (raftyard.Position, error) { return raftyard.Position{}, nil }
func (emptyStore) Apply([]*raftyard.Batch) error          { return nil }
func (emptyStore) Sync() error                            { return nil }
func (emptyStore) Destroy(uint64) error                   { return nil }

func openStore(config raftyard.Config) (*raftyard.Node, error) {
	return raftyard.OpenStore(config, emptyStore{})
}

// recordStore keeps only Raftyard's records, and is its own batch.
type recordStore struct {
	raftyard.PartitionStoreDefaults
	mutex   sync.Mutex
	records map[string]raftyard.Record
}

func (s *recordStore) Begin() (raftyard.WriteBatch, error)          { return s, nil }
func (*recordStore) Sync() error                                    { return nil }
func (*recordStore) Read(raftyard.Request) ([]byte, error)          { return nil, nil }
func (*recordStore) Measure(raftyard.Range) (uint64, []byte, error) { return 0, nil, nil }
func (*recordStore) HasData(raftyard.Range) (bool, error)           { return false, nil }
func (*recordStore) Apply(raftyard.Request) ([]byte, error)         { return nil, nil }
func (*recordStore) Clear(raftyard.Range) error                     { return nil }
func (*recordStore) Close() error                                   { return nil }

func (*recordStore) Snapshot(raftyard.Range) (raftyard.Source, error) {
	return raftyard.Source{}, errors.ErrUnsupported
}

func (*recordStore) Restore(raftyard.Range) (raftyard.Sink, error) {
	return raftyard.Sink{}, errors.ErrUnsupported
}

func (s *recordStore) Records() (records []raftyard.Record, _ error) {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	for _, record := range s.records {
		if !record.Deleted {
			records = append(records, record)
		}
	}
	return records, nil
}

func (s *recordStore) Commit(records []raftyard.Record) error {
	s.mutex.Lock()
	defer s.mutex.Unlock()
	for _, record := range records {
		s.records[string(record.Key)] = record
	}
	return nil
}
