"""The files of an export that say how raw samples become the inputs of its model."""

import json
import shutil
from pathlib import Path

from protocol.components.imports import imported_files
from protocol.components.loader import file_of, short
from protocol.data.schema import Schema
from protocol.experiment.base.custom_component import is_custom, thaw
from protocol.experiment.sections.learning import Data

DESCRIPTION = "encoder.json"


def save_encoder(data: Data, schema: Schema, folder: Path) -> None:
    """Write the name and the scaling of a run's encoder, and its code unless it is a pretrained model."""
    if schema.encoder is None:
        return
    description = schema.encoder.model_dump(mode="json")
    if model := data.pretrained_encoder:
        description |= {"model": model.name, "image_size": model.image_size}
    elif is_custom(data.encoder):
        description |= {"function": short(data.encoder), "options": thaw(data.options)}
        if file := file_of(data.encoder):
            for name, source in {file.name: file, **imported_files(file)}.items():
                (folder / name).parent.mkdir(parents=True, exist_ok=True)
                shutil.copyfile(source, folder / name)
    else:
        description["function"] = "encoder:encode"
        shutil.copyfile(Path(__file__).with_name(f"{data.encoder}.py"), folder / "encoder.py")
    description["columns"] = [one.model_dump(mode="json") for one in schema.columns if one.num_features]
    description["classes"] = list(schema.labels.classes)
    description["label_offsets"] = list(schema.labels.offsets)
    (folder / DESCRIPTION).write_text(json.dumps(description, indent=2), encoding="utf-8")
