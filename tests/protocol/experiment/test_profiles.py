"""How a profile enters an experiment: names, own files, and who gives way to whom."""

import re
from pathlib import Path

import pytest

from hearsay.link_curves.options import LinkOptions, set_up
from hearsay.link_curves.point import measure_point
from hearsay.sweeps.points.axes import parse_axes
from hearsay.sweeps.points.grid import lay_out_grid
from protocol.errors import BadInput
from protocol.experiment.files.custom_options import options_of
from protocol.experiment.files.profiles import catalogue
from protocol.experiment.files.profiles.catalogue import FAMILIES, built_in
from protocol.experiment.files.toml_file import dump, is_same, load
from tests.support import ROOT

BLE = "[radio]\nprofile = 'ble'\n"


@pytest.fixture
def loaded(tmp_path):
    def loaded(text, *overrides, **options):
        (tmp_path / "e.toml").write_text(text)
        return load(tmp_path / "e.toml", overrides, **options)

    return loaded


def test_every_figure_has_a_source():
    for name, profile in built_in().items():
        assert [key for key in profile.settings if profile.source_of(key) is None] == [], name
        assert profile.source_of("device.rx_power_w").status == "second-hand"


@pytest.mark.parametrize("overrides", [(), ("radio.profile=ble",), ("radio.profile=lora",)])
def test_keys_of_the_file_and_overrides_hold(loaded, overrides):
    found = loaded(f"{BLE}tx_power_dbm = 10\n[device]\nrx_power_w = 0.3", "radio.phy.gap_s=1", *overrides)
    assert (found.radio.tx_power_dbm, found.device.rx_power_w, found.radio.phy.gap_s) == (10, 0.3, 1)
    assert found.codec.packet_bytes == (230 if "radio.profile=lora" in overrides else 251)


def test_a_new_profile_replaces_what_defines_the_radio_of_the_file(loaded, capsys):
    text = "[radio]\nmodulation = 'qam16'\nbandwidth_hz = 5e5\ncoding_gain_db = 3"
    for name in ("wifi_54", "ble"):
        assert loaded(text, f"radio.profile={name}") == loaded("", f"radio.profile={name}")
    assert "radio.profile = ble drops radio.modulation, radio.bandwidth_hz" in capsys.readouterr().err
    assert loaded("[radio]\nprofile = 'wifi_54'\nmodulation = 'qam16'").radio.modulation == "qam16"


@pytest.mark.parametrize("before", ["", *FAMILIES])
def test_file_of_a_run_folder(loaded, before):
    ran = loaded(f"[radio]\nprofile = '{before}'" if before else "")
    assert loaded(dump(ran)) == ran
    assert loaded(dump(ran), "radio.profile=ble_2m") == loaded("", "radio.profile=ble_2m")


def test_keys_of_a_profile_need_no_effect_and_imply_nothing(loaded):
    assert loaded(f"{BLE}snr_db = 12").radio.snr == "given"
    assert loaded("[radio]\nsnr_db = 12", "radio.profile=ble").radio.snr == "given"
    assert loaded(BLE, "radio.kind=ideal").radio == loaded("", "radio.kind=ideal").radio
    assert loaded("[radio]\nprofile = 'wifi'\ntarget_packet_loss = 0.2").radio.rate == "adaptive"


def test_plans_say_which_figures_are_doubtful(loaded, capsys):
    loaded(f"{BLE}[device]\nrx_power_w = 0.25", shows_method=True)
    note = capsys.readouterr().err
    assert "overridden by device.rx_power_w = 0.25" in note
    assert "second-hand: radio.tx_power_dbm, device.tx_circuit_power_w, device.idle_power_w" in note
    assert "unverified: device.amplifier_efficiency" in note


@pytest.mark.parametrize(
    ("text", "overrides", "error"),
    [
        ("", ["radio.profile=wify"], "did you mean 'wifi'"),
        ("", ["radio.profile=3"], "is neither a profile"),
        ("", ["radio.profile=none.toml"], "cannot be read"),
        (f"{BLE}kind = 'ideal'", [], "radio.profile has no effect with radio.kind = ideal"),
        ("[radio]\nkind = 'ideal'", ["radio.profile=ble"], "radio.profile has no effect"),
        (BLE, ["radio.kind=analog"], "is a digital radio"),
        (BLE, ["radio.modulation=qam16"], "radio.modulation has no effect with radio.phy.kind = gfsk"),
        (BLE, ["radio.phy.spreading_factor=9"], "it needs radio.phy.kind = chirp"),
        (BLE, ["radio.access=parallel", "radio.shared_bandwidth=true"], "can use a part of the band"),
        (BLE, ["radio.phy=3"], "radio.phy = 3: expected a section"),
        ("", ["radio.profile=wifi", "radio.code_rate=0.9"], "must be 0.5, 0.667 or 0.75"),
        ("", ["radio.profile=wifi", "radio.modulation=qam256"], "the fastest one is qam64"),
    ],
)
def test_refused(loaded, text, overrides, error):
    with pytest.raises(BadInput, match=error):
        loaded(text, *overrides)


def test_own_profile_is_part_of_a_run_by_content(loaded, tmp_path):
    own, text = tmp_path / "my.toml", "[radio]\nprofile = 'my.toml'"
    own.write_text("based_on = 'ble'\n[radio]\nrician_k = 3\n[device]\nrx_power_w = 0.02")
    ran = loaded(text)
    assert ran == loaded(BLE, "radio.rician_k=3", "device.rx_power_w=0.02")
    assert ran.radio.fading == "rician"
    own.write_text("based_on = 'ble'")
    assert not is_same(ran, loaded(text))
    own.unlink()
    assert loaded(dump(ran)) == ran


@pytest.mark.parametrize(
    ("text", "error"),
    [
        ("", "has no settings"),
        ("based_on = ble", "not TOML: Invalid value"),
        ("based_on = 'bl'", "did you mean 'ble'"),
        ("rounds = 3", "a profile has title"),
        ("[radio]\nprofile = 'ble'", "write based_on"),
        ("[radio]\nsnr_file = 'x'", "cannot refer to other files"),
        ("[device]\ncpu_hz = [1e9, 2e9]", "cannot have per-device values"),
        ("[radio.phy]\nkind = 'gfsk'\ngap = 1", "did you mean 'gap_s'"),
        ("[radio]\nphy = 1\n'phy.kind' = 'gfsk'", "cannot be a value and the section of radio.phy.kind"),
        ("[radio.phy]\ngap_s = 1", "has no effect"),
        ("[device]\nrx_power_w = -1", "must be >= 0"),
        ("[[source]]\nkeys = []\ntext = ''\nstatus = 'hm'", "source.0.status"),
    ],
)
def test_own_profile_with_a_fault(loaded, tmp_path, text, error):
    (tmp_path / "my.toml").write_text(text)
    with pytest.raises(BadInput, match=rf"radio\.profile: .*my\.toml: .*{error}"):
        loaded("[radio]\nprofile = 'my.toml'")


def test_own_profile_of_the_manual(loaded, tmp_path):
    page = (ROOT / "docs/rules/radio.md").read_text(encoding="utf-8")
    (text,) = re.findall(r"```text\n(based_on.+?)```", page, re.DOTALL)
    (tmp_path / "my.toml").write_text(text, encoding="utf-8")
    assert loaded("[radio]\nprofile = 'my.toml'").radio.phy.max_payload_bytes == 61
    assert loaded("[radio]\nprofile = 'my.toml'\npath_loss = 'free_space'").radio.carrier_hz == 868e6


@pytest.mark.parametrize("name", FAMILIES)
def test_copy_of_a_built_in_profile_is_the_same(loaded, tmp_path, name):
    text = Path(catalogue.__file__).with_name(f"{name}.toml").read_text(encoding="utf-8")
    (tmp_path / "my.toml").write_text(text, encoding="utf-8")
    assert loaded("", "radio.profile=my.toml") == loaded("", f"radio.profile={name}")


def test_profile_gives_way_to_an_option_of_a_custom_component(loaded, tmp_path):
    (tmp_path / "law.py").write_text("def hills(distance_m, profile): ...\ndef flat(distance_m): ...")
    hills = loaded("[radio]\npath_loss = 'law:hills'\nprofile = 'steep'")
    assert options_of(hills, "radio") == {"profile": "steep"}
    assert loaded(f"{BLE}path_loss = 'law:flat'").radio.phy.kind == "gfsk"


def test_sweep_over_profiles(loaded, tmp_path):
    loaded(BLE)
    grid = lay_out_grid(
        tmp_path / "e.toml", ["radio.modulation=qpsk"], parse_axes(["radio.profile=wifi,lora"])
    )
    assert [point.settings for point in grid.points] == [{"radio.profile": "wifi"}, {"radio.profile": "lora"}]
    wifi, lora = (point.experiment.radio for point in grid.points)
    assert (wifi.modulation, lora.phy.kind) == ("qpsk", "chirp")


@pytest.mark.parametrize(
    ("name", "snr_db", "label"),
    [
        ("ieee802154", 3, "oqpsk"),
        ("ble", 15, "gfsk"),
        ("wifi_54", 25, "ofdm qam64"),
        ("lora_sf12", -19, "chirp SF12"),
    ],
)
def test_link_has_the_curve_of_the_profile(name, snr_db, label):
    numbers = {"snr-db": snr_db, "packets": 2000}
    options = LinkOptions(
        None, (f"radio.profile={name}",), fading="rician:6", arq="selective_repeat", numbers=numbers
    )
    [curve] = set_up(options).curves
    point = measure_point(curve.benches[0])
    assert (point.modulation, point.packet_bytes) == (label, built_in()[name].settings["codec.packet_bytes"])
    assert 0.05 < point.per_low < point.per_theory < point.per_high < 0.5
    assert point.ber_low < point.ber_theory < point.ber_high
    assert point.airtime_s == pytest.approx(point.airtime_s_theory, rel=0.04)
    assert point.joules / point.airtime_s > built_in()[name].settings["device.tx_circuit_power_w"] * 1.2


def test_link_refuses_another_modulation():
    with pytest.raises(BadInput, match="has its own"):
        set_up(LinkOptions(None, ("radio.profile=ble",), modulation="qam16"))


@pytest.mark.parametrize(
    ("keys", "overrides", "named"),
    [
        ("carrier_hz = 868e6", [], ["radio.reference_loss_db"]),
        ("reference_loss_db = 31.2", ["radio.path_loss=free_space"], ["radio.carrier_hz"]),
        ("carrier_hz = 868e6\nreference_loss_db = 31.2", [], []),
        ("carrier_hz = 868e6", ["radio.reference_loss_db=31.2"], []),
        ("carrier_hz = 868e6", ["radio.path_loss=free_space"], []),
        ("carrier_hz = 868e6", ["radio.snr_db=10"], []),
        ("tx_power_dbm = 4", [], []),
    ],
)
def test_band_without_effect_gets_a_warning(loaded, tmp_path, capsys, keys, overrides, named):
    (tmp_path / "my.toml").write_text(f"based_on = 'ble'\n[radio]\n{keys}")
    loaded("[radio]\nprofile = 'my.toml'", *overrides)
    assert re.findall(r"warning: .* has no effect .* reads (\S+)", capsys.readouterr().err) == named
