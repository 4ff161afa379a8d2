"""A master that starts without its database waits for it, says why, and can be stopped."""

from __future__ import annotations

import signal

from tests.support.ports import reserved
from tests.support.scale import HANG, scale

from .farm import Farm


def test_master_waits_for_its_database(site, postgresql, cluster, tmp_path):
    with Farm(site, tmp_path, postgresql, cluster, a={}) as farm, reserved([0]) as [dead]:
        [master] = farm.hosts
        hosts = f"host=127.0.0.1,127.0.0.1&port={dead},{postgresql.port}"
        master.write_config(url=f"postgresql+psycopg2://buildbot@/late?{hosts}")
        for stop in scale([signal.SIGTERM, signal.SIGUSR1, signal.SIGINT], [signal.SIGTERM]):
            master.start().wait_log(f"port {dead} failed: Connection refused; connection to")
            master.signal(stop)
            assert master.process.wait(HANG) == 0

        master.start().wait_log('database "late" does not exist')
        master.signal(signal.SIGHUP)
        postgresql.execute(f"ALTER DATABASE {farm.database} RENAME TO late")
        master.wait_running()
        master.wait_log("configuration update complete")
        master.hook("first", "quick")
        master.stop()
        master.wait_log("BuildMaster is stopped")
        assert not master.errors()
