"""The lines of a dry run on the terms that hold without a site policy."""

from collections.abc import Iterator

from hearsay.dry_run.preview import Preview
from protocol.stored.site_protections import Protections, SiteTerms


def describe_terms(preview: Preview) -> Iterator[str]:
    """Yield the terms that the site's policy, if it has one, does not replace."""
    if not preview.has_default_terms:
        yield "none, since this site began the run with Hearsay 0.10 or earlier"
        return
    if preview.policy is None or preview.policy.files is None:
        yield f"data and code come only from {preview.experiment.folder}, including its links"
    if preview.min_count > 1 and not preview.experiment.has_script:
        yield f"no category, class, mean or score of fewer than {preview.min_count} rows leaves"
    yield "generated samples, and the tensors of model.local with their optimiser's state, stay here"
    if preview.policy is None:
        yield "attacks, injected faults, and private training with privacy.secret = false are refused"
    if preview.folder is None:
        yield "with --folder, the site refuses later runs with less protection than this one"
        return
    yield "a run with less protection than an earlier one is refused until hearsay approve --terms"
    if required := SiteTerms.read(preview.folder).required.lost_in(Protections()):
        yield f"earlier runs had {' and '.join(required)}"
